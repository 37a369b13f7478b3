apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
  annotations: {kubernetes.io/change-cause: first}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - {name: db, image: "shell:dev", command: [sleep, "1000"]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: idle}
spec:
  replicas: 0
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app: idle}}
  template:
    metadata: {labels: {app: idle}}
    spec:
      containers:
        - {name: idle, image: "shell:dev"}
  volumeClaimTemplates:
    - metadata: {name: data, labels: {a: b}, annotations: {c: d}}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - {name: agent, image: "shell:dev", command: [sleep, "1000"]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "0 3 * * *"
  timeZone: Europe/Berlin
  suspend: true
  jobTemplate:
    metadata: {labels: {app: report}}
    spec:
      completionMode: Indexed
      completions: 1
      template:
        metadata: {labels: {app: report}}
        spec:
          restartPolicy: Never
          containers:
            - {name: report, image: "shell:dev", command: [sh, -c, "echo index $JOB_COMPLETION_INDEX"]}
---
# The target does not exist, so the status never changes after the first reconcile.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: metrics}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: missing}
  maxReplicas: 5
  behavior:
    scaleDown: {stabilizationWindowSeconds: 60, selectPolicy: Min}
  metrics:
    - type: Resource
      resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}
    - type: ContainerResource
      containerResource: {name: memory, container: db, target: {type: AverageValue, averageValue: 1Gi}}
    - type: Pods
      pods: {metric: {name: requests}, target: {type: AverageValue, averageValue: "10"}}
    - type: Object
      object:
        describedObject: {apiVersion: v1, kind: Service, name: db}
        metric: {name: hits}
        target: {type: Value, value: 2k}
    - type: External
      external: {metric: {name: queue}, target: {type: AverageValue, averageValue: "30"}}
