# The app that `cargo xtask upgrade record-sleeping` puts to sleep. It serves the files of its two claims.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: busy, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: idle, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: files, namespace: shop}
spec:
  selector: {matchLabels: {app: files}}
  template:
    metadata: {labels: {app: files}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: files
          image: copied:v1
          command: [/busybox, httpd, -f, -p, "8080", -h, /]
          volumeMounts:
            - {name: busybox, mountPath: /busybox, readOnly: true}
            - {name: busy, mountPath: /busy}
            - {name: idle, mountPath: /idle}
      volumes:
        - {name: busybox, hostPath: {path: /bin/busybox, type: File}}
        - {name: busy, persistentVolumeClaim: {claimName: busy}}
        - {name: idle, persistentVolumeClaim: {claimName: idle}}
---
apiVersion: v1
kind: Service
metadata: {name: files, namespace: shop}
spec: {selector: {app: files}, ports: [{port: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: files, namespace: shop}
spec: {defaultBackend: {service: {name: files, port: {number: 8080}}}}
