# Apps whose causes only their node sees, in the format of breakages.yaml.

# case: loopback
# expect: ListensOnLoopback: port 80 only on 127.0.0.1
---
apiVersion: v1
kind: Pod
metadata: {name: app, labels: {app: app}}
spec: {containers: [{name: c, image: 'app:dev', ports: [{containerPort: 80}], command: [httpd, -f, -p, '127.0.0.1:80']}]}
---
apiVersion: v1
kind: Service
metadata: {name: app}
spec: {selector: {app: app}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: app}
spec:
  rules:
  - host: loopback.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}

# case: crlf
# expect: ExecFailed: /app/entry.sh has CRLF line ends
---
apiVersion: v1
kind: ConfigMap
metadata: {name: app}
data: {entry.sh: "#!/bin/sh\r\nexec httpd -f\r\n"}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  volumes: [{name: v, configMap: {name: app, defaultMode: 493}}]
  containers: [{name: c, image: 'app:dev', command: [/app/entry.sh], volumeMounts: [{name: v, mountPath: /app}]}]

# case: typo
# expect: NameNotResolved: did you mean Service postgres?
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec: {type: ExternalName, externalName: db.test}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  containers:
  - {name: c, image: 'app:dev', env: [{name: DB_HOST, value: postgresql}], command: [wget, 'http://$(DB_HOST):5432/']}

# case: class
# expect: IngressClassMissing: kubernetes.io/ingress.class names nginx, which nothing serves
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: app, annotations: {kubernetes.io/ingress.class: nginx}}
spec: {defaultBackend: {resource: {apiGroup: example.com, kind: Bucket, name: files}}}

# case: volume
# expect: VolumeFilling: PersistentVolumeClaim data is full
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: c
    image: app:dev
    command: [sh, -c, 'dd if=/dev/zero of=/data/file bs=1M count=2 && exec sleep 3600']
    volumeMounts: [{name: v, mountPath: /data}]

# case: newline
# expect: WrongCredentials: (key password of Secret db) ends in a newline
---
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {password: "made-up-word\n"}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  containers:
  - name: c
    image: app:dev
    env: [{name: DB_PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}]
    command: [sh, -c, '[ ${#DB_PASSWORD} = 12 ] && exec httpd -f; echo FATAL: password authentication failed; exit 1']

# case: sidecar
# expect: JobHeld: the Pod cannot while container proxy runs
---
apiVersion: batch/v1
kind: Job
metadata: {name: app}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - {name: migrate, image: 'app:dev', command: [sh, -c, echo migrated]}
      - {name: proxy, image: 'app:dev', command: [httpd, -f]}

# case: rewrite
# expect: notice PathNotServed: gets the prefix /shop because the Ingress has no rewrite-target
---
apiVersion: v1
kind: Pod
metadata: {name: app, labels: {app: app}}
spec:
  containers:
  - {name: c, image: 'app:dev', command: [httpd, -f, -h, /www]}
  - name: visitor
    image: app:dev
    env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}]
    command: [sh, -c, 'while true; do wget -q --header "Host: rewrite.test" http://$NODE/shop 2>&-; sleep 2; done']
---
apiVersion: v1
kind: Service
metadata: {name: app}
spec: {selector: {app: app}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: app}
spec:
  rules:
  - host: rewrite.test
    http: {paths: [{path: /shop, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}

# case: millibytes
# expect: WrongValue: the memory limit 512m is
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec: {containers: [{name: c, image: 'app:dev', command: [httpd, -f], resources: {limits: {memory: 512m}}}]}

# case: binding
# expect: MissingRight: RoleBinding app names the account in namespace default
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: app}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: app}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: app, namespace: default}]
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  serviceAccountName: app
  containers:
  - name: c
    image: app:dev
    command: [sh, -c, 'echo "$0"; exit 1']
    args:
    - >-
      pods is forbidden: User "system:serviceaccount:binding:app" cannot list resource "pods" in API group ""
      in the namespace "binding"

# case: sub-path
# expect: WrongMount: subPath config.yaml is no key of ConfigMap app
---
apiVersion: v1
kind: ConfigMap
metadata: {name: app}
data: {config.yml: 'a: 1'}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  volumes: [{name: v, configMap: {name: app}}]
  containers:
  - name: c
    image: app:dev
    command: [sh, -c, cat /config/config.yaml && exec httpd -f]
    volumeMounts: [{name: v, mountPath: /config/config.yaml, subPath: config.yaml}]

# case: key-name
# expect: VariableMissing: it has variable db-host (key db-host of ConfigMap app) instead
---
apiVersion: v1
kind: ConfigMap
metadata: {name: app}
data: {db-host: db}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  containers:
  - {name: c, image: 'app:dev', envFrom: [{configMapRef: {name: app}}], command: [sh, -uc, 'echo $DB_HOST']}

# case: probe-path
# expect: WrongProbe: the app does not serve the probe's path
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  containers:
  - name: c
    image: app:dev
    command: [httpd, -f, -h, /www]
    readinessProbe: {httpGet: {path: /health, port: 80}, periodSeconds: 2, timeoutSeconds: 60}

# case: beside
# expect: DataOutsideVolume: container c has a PostgreSQL database in /var/lib/pg, where no claim is mounted
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: c
        image: app:dev
        command: [sh, -c, 'mkdir -p /var/lib/pg && echo 17 > /var/lib/pg/PG_VERSION && exec sleep 3600']
        volumeMounts: [{name: v, mountPath: /data}]

# case: declared
# expect: DataOutsideVolume: container c writes to /state, where no claim is mounted
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: c
    image: app:dev
    command: [sh, -c, 'echo 1 > /state/orders && exec sleep 3600']
    volumeMounts: [{name: v, mountPath: /data}]
