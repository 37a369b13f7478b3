# A failure, and a deletion, at each stage of a Pod's life.

.sidecar: &sidecar {name: sidecar, restartPolicy: Always}
.held-image: &held-image {main: {layers: [{held: true, entries: [file l 0644 0:0 deleted while pulling]}]}}

never-succeeds: {steps: [check, {tell: [main, [exit 0]]}, {until: pod phase=Succeeded}]}
never-fails-one-by-one:
  spec: {containers: [{name: a}, {name: b}]}
  steps: [check, {tell: [a, [exit 255]]}, {until: a state=terminated}, {tell: [b, [exit 0]]}, {until: pod phase=Failed}]
on-failure:
  spec: {restartPolicy: OnFailure}
  # Upstream may not report the short time between the two processes.
  ignore: &between Ready was
  steps: [check, {tell: [main, [exit 1]]}, {until: restartCount=1}, {tell: [main, [exit 0]]}, {until: phase=Succeeded}]
always-backs-off:
  spec: {restartPolicy: Always}
  ignore: *between
  silence: 30
  steps: [check, {tell: [main, [exit 0]]}, {until: restartCount=1}, {tell: [main, [exit 2]]}, {until: restartCount=2}]
restart-rules:
  main: {restartPolicy: Never, restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [42]}}]}
  spec: {restartPolicy: Always}
  ignore: *between
  steps: [check, {tell: [main, [exit 42]]}, {until: restartCount=1}, {tell: [main, [exit 1]]}, {until: phase=Failed}]
init-in-order:
  spec: {initContainers: [{name: first}, *sidecar, {name: last}]}
  script: {first: [hold, exit 0], last: [sleep 1, exit 0], main signal: [sleep 2, exit 0]}
  order: (first|last|main)#1 (starts|ends)|signal
  steps: [{until: first state=running}, release, {until: pod Ready=True}]
init-fails: {spec: {initContainers: [{name: init}, {name: next}]}, script: {init: [exit 3]}}
init-fails-once:
  spec: {restartPolicy: OnFailure, initContainers: [{name: init}]}
  script: {init#1: [exit 3]}
init-does-not-start: {spec: {initContainers: [{name: init, command: [/absent]}]}}
init-fails-beside-a-sidecar:
  spec: {initContainers: [*sidecar, {name: init}]}
  script: {init: [hold, exit 3]}
  steps: [{until: init state=running}, release, {until: pod phase=Failed}]
sidecar-restarts:
  spec: {initContainers: [*sidecar]}
  ignore: *between
  steps: [check, {tell: [sidecar, [exit 0]]}, {until: sidecar restartCount=1}]
sidecar-ends-with-the-job:
  spec: {initContainers: [*sidecar]}
  script: {sidecar signal: [exit 9]}
  steps: [check, {tell: [main, [exit 0]]}, {until: pod phase=Succeeded}]
sidecar-not-ready:
  spec: {initContainers: [{<<: *sidecar, readinessProbe: {tcpSocket: {port: 9}, periodSeconds: 2}}]}
sidecars-stop-in-reverse:
  spec: {initContainers: [{name: a, restartPolicy: Always}, {name: b, restartPolicy: Always}]}
  script: {main signal: [sleep 1, exit 0], b signal: [sleep 1, exit 1]}
  order: signal|ends
deadline:
  spec: {restartPolicy: Always}
  steps: [check, {patch: [pods/pod, {spec: {activeDeadlineSeconds: 1}}]}, {until: main state=terminated}]
deadline-while-blocked:
  main: {image: "@REPOSITORY/absent:1", imagePullPolicy: Never}
  steps: [{until: ErrImageNeverPull}, {patch: [pods/pod, {spec: {activeDeadlineSeconds: 1}}]}, {until: phase=Failed}]
image-changes:
  images: {next: {config: {Cmd: [next]}}}
  spec: {restartPolicy: OnFailure}
  ignore: *between
  steps:
  - check
  - patch: [pods/pod, {spec: {containers: [{name: main, image: "@REPOSITORY/next:1"}]}}]
  - until: restartCount=1
image-is-corrected:
  main: {image: "@REPOSITORY/absent:1"}
  steps:
  - until: ErrImagePull
  - patch: [pods/pod, {spec: {containers: [{name: main, image: "@IMAGE"}]}}]
  - until: pod Ready=True
ephemeral:
  steps:
  - check
  - patch:
    - pods/pod/ephemeralcontainers
    - spec:
        ephemeralContainers:
        - {name: debug, image: "@IMAGE", targetContainerName: main, env: [{name: REPORTER, value: "@GROUP/debug"}]}
  - until: debug state=running
  - tell: [debug, [exit 1]]
  - until: debug state=terminated
termination-messages:
  spec:
    containers:
    - {name: written, securityContext: {runAsUser: 500}}
    - {name: own-path, terminationMessagePath: /tmp/./message}
    - {name: long}
    - {name: from-log, terminationMessagePolicy: FallbackToLogsOnError}
    - {name: succeeded, terminationMessagePolicy: FallbackToLogsOnError}
  script:
    written: [hold, 'write /dev/termination-log a\n', exit 0]
    own-path: [hold, write /tmp/message b, exit 1]
    long: [hold, fill /dev/termination-log 5000, exit 1]
    from-log: [hold, 'repeat 100 line\n', print unfinished, exit 1]
    succeeded: [hold, 'print line\n', exit 0]
  steps: [check, release, {until: pod phase=Failed}]
logs:
  spec: {restartPolicy: Always}
  script: {main#1: ['print first\n'], main#2: ['print a\n\nb\n', repeat 20000 x, 'print \nc\n']}
  ignore: *between
  steps:
  - check
  - tell: [main, [print unfinished, exit 0]]
  - logs: ""
  - logs: previous=true
  - logs: tailLines=0
  - logs: tailLines=1
  - logs: tailLines=3
  - logs: limitBytes=3
  - until: restartCount=1

deleted-while-mounting:
  main: {volumeMounts: [{name: v, mountPath: /v}]}
  spec: {volumes: [{name: v, configMap: {name: missing}}]}
  steps: [{until: FailedMount}]
deleted-while-pulling:
  images: *held-image
  # Upstream finishes or abandons the pull, depending on its version.
  ignore: ^event|^main#1
  steps: [{until: the registry gets}, delete, {sleep: 2}, release, check]
deleted-without-an-image: {main: {image: "@REPOSITORY/absent:1"}, steps: [{until: ErrImagePull}]}
deleted-while-initializing:
  spec: {initContainers: [*sidecar, {name: init}]}
  script: {init: [], init signal: [sleep 1, exit 0]}
  order: signal|ends
  steps: [{until: init state=running}]
deleted-while-starting:
  main: {startupProbe: {tcpSocket: {port: 9}, periodSeconds: 1, failureThreshold: 1000}}
  steps: [{until: Unhealthy}]
deleted-while-backing-off:
  spec: {restartPolicy: Always}
  ignore: "Ready was|event Warning BackOff"
  steps: [check, {tell: [main, [exit 1]]}, {until: restartCount=1}, {tell: [main, [exit 2]]},
    {await: "main state=(terminated 2|waiting)"}, delete, check]
deleted-and-fails: {spec: {restartPolicy: Always}, script: {main signal: [exit 143]}}
deleted-and-ignores-it: {spec: {terminationGracePeriodSeconds: 3}, script: {main signal: []}, silence: 3}
deleted-and-slow:
  main: {readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 60}}
  spec: {terminationGracePeriodSeconds: 3600}
  script: {main signal: [hold, exit 0]}
  steps: [check, delete, {until: gets signal}, {script: {/: [respond 503]}}, {sleep: 5}, check, release, check]
deleted-again-with-less-grace:
  spec: {terminationGracePeriodSeconds: 3600}
  script: {main signal: []}
  steps: [check, delete, {until: gets signal}, {deleteWithin: 1}, {await: pod is gone}, check]
deleted-by-force:
  main: {lifecycle: {preStop: {exec: {command: [/reporter, --exec, hook]}}}}
  steps: [check, {deleteWithin: 0}, {until: "main#1 ends"}]
deleted-with-a-finalizer:
  metadata: {finalizers: [example.com/hold]}
  steps: [check, delete, {until: pod phase=Succeeded}, {patch: [pods/pod, {metadata: {finalizers: null}}]}, check]
deleted-with-its-config-map:
  main: {volumeMounts: [{name: v, mountPath: /v}]}
  spec: {restartPolicy: Always, volumes: [{name: v, configMap: {name: stub}}]}
  steps: [check, {remove: configmaps/stub}, {sleep: 2}, refresh, check]
