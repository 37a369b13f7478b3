# The workload of `cargo xtask vms`: two restricted web servers on each node. A drain evicts the Deployment's, whose
# replacement waits for the same node. The DaemonSet's stays until the shutdown.
apiVersion: v1
kind: List
items:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      selector: {matchLabels: {owner: deployment}}
      template:
        metadata: {labels: {app: web, owner: deployment}}
        spec: &web
          topologySpreadConstraints:
            - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule,
               labelSelector: {matchLabels: {owner: deployment}}}
          # A slow reboot must not move the Pods.
          tolerations: [{operator: Exists, effect: NoExecute}]
          securityContext: {runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
          containers:
            - name: web
              image: web:dev
              command:
                - sh
                - -ec
                - |
                  # The delay shows that a shutdown waits for the container.
                  trap 'sleep 2; touch /stopped/$HOSTNAME; exit' TERM
                  hostname >/tmp/name
                  dd if=/dev/zero of=/tmp/large bs=256k count=1
                  httpd -f -p 80 -h /tmp &
                  wait
              readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 5, timeoutSeconds: 10}
              resources: {limits: {memory: 64Mi}}
              securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
              volumeMounts: [{name: stopped, mountPath: /stopped}]
          volumes: [{name: stopped, hostPath: {path: /srv/stopped}}]
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: web}
    spec:
      selector: {matchLabels: {owner: daemonset}}
      template:
        metadata: {labels: {app: web, owner: daemonset}}
        spec: *web
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {maxUnavailable: 1, selector: {matchLabels: {owner: deployment}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
---
# A storage plugin's Pod, which shares the most with its host.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: plugin}
spec:
  selector: {matchLabels: {app: plugin}}
  template:
    metadata: {labels: {app: plugin}}
    spec:
      hostNetwork: true
      containers:
        - name: plugin
          image: web:dev
          command: [sh, -c, 'trap exit TERM; sleep 1000000 & wait']
          securityContext: {privileged: true}
          volumeMounts:
            - {name: dev, mountPath: /dev}
            - {name: mnt, mountPath: /mnt, mountPropagation: Bidirectional}
      volumes: [{name: dev, hostPath: {path: /dev}}, {name: mnt, hostPath: {path: /mnt}}]
