# What `cox scan enable` applies, in this order. The code fills in the server's image and the settings.
apiVersion: v1
kind: Namespace
metadata: {name: cox-scan}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: trivy, namespace: cox-scan, annotations: {coxswain/needs-backup: 'false'}}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 5Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: trivy, namespace: cox-scan}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app.kubernetes.io/name: trivy}}
  template:
    metadata: {labels: {app.kubernetes.io/name: trivy}}
    spec:
      automountServiceAccountToken: false
      # Trivy reads every variable whose name starts with TRIVY_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: trivy
          args: [server, "--listen=0.0.0.0:4954", --cache-dir=/cache, --cache-backend=memory, --no-progress]
          env: [{name: HOME, value: /tmp}]
          readinessProbe: {httpGet: {path: /healthz, port: 4954}, periodSeconds: 5}
          resources: {requests: {cpu: 10m, memory: 128Mi}, limits: {memory: 2Gi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: cache, mountPath: /cache}, {name: tmp, mountPath: /tmp}]
      volumes: [{name: cache, persistentVolumeClaim: {claimName: trivy}}, {name: tmp, emptyDir: {}}]
---
apiVersion: v1
kind: Service
metadata: {name: trivy, namespace: cox-scan}
spec:
  selector: {app.kubernetes.io/name: trivy}
  ports: [{port: 4954}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "cox:scan-images"}
rules:
  # Pods are created only as a dry run, which shows whether a namespace admits a scan as root.
  - {apiGroups: [""], resources: [pods], verbs: [create, list]}
  - {apiGroups: [""], resources: [pods/log], verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create, delete, list, patch]}
  - {apiGroups: [""], resources: [namespaces], resourceNames: [cox-scan], verbs: [patch]}
  - {apiGroups: [batch], resources: [jobs], verbs: [create, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "cox:scan-images"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "cox:scan-images"}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: "system:cox:scan"}]
---
# Everyone may read the database's date and the settings, as `cox scan` and an App's check do.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "cox:scan-reader", namespace: cox-scan}
rules: [{apiGroups: [""], resources: [services/proxy], resourceNames: [trivy, "trivy:4954"], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "cox:scan-reader", namespace: cox-scan}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "cox:scan-reader"}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:authenticated"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "cox:scan-reader", namespace: kube-system}
rules: [{apiGroups: [""], resources: [configmaps], resourceNames: [cox-scan], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: "cox:scan-reader", namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "cox:scan-reader"}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:authenticated"}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: cox-scan, namespace: kube-system}
