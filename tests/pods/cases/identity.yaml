# Users, groups, capabilities and the other fields of the security contexts.

users:
  spec:
    containers:
    - {name: zero, securityContext: {runAsUser: 0, runAsGroup: 0}}
    - {name: known, securityContext: {runAsUser: 500}}
    - {name: unknown, securityContext: {runAsUser: 2147483647}}
    - {name: known-and-group, securityContext: {runAsUser: 500, runAsGroup: 9}}
    - {name: only-group, securityContext: {runAsGroup: 700}}
users-of-pod:
  spec:
    securityContext: {runAsUser: 500, runAsGroup: 700, fsGroup: 3, supplementalGroups: [5, 0, 5, 3, 700]}
    containers: [{name: inherits, securityContext: {}}, {name: zero, securityContext: {runAsUser: 0, runAsGroup: 0}}]
groups-strict:
  spec: {securityContext: {runAsUser: 500, supplementalGroupsPolicy: Strict, supplementalGroups: [5], fsGroup: 0}}
non-root:
  # Both sides drop a Pod's events after the first 25.
  ignore: Killing
  images: {number: {config: {User: "500"}}, name: {config: {User: app}}, zero: {config: {User: "0:600"}}}
  spec:
    securityContext: {runAsNonRoot: true}
    containers:
    - {name: unset}
    - {name: number}
    - {name: name}
    - {name: zero}
    - {name: own-zero, securityContext: {runAsUser: 0}}
    - {name: exempt, securityContext: {runAsNonRoot: false}}
capabilities:
  spec:
    containers:
    - {name: empty, securityContext: {capabilities: {add: [], drop: []}}}
    - {name: twice, securityContext: {capabilities: {add: [NET_ADMIN, NET_ADMIN, KILL], drop: [KILL, KILL]}}}
    - {name: only, securityContext: {capabilities: {add: [NET_BIND_SERVICE], drop: [ALL]}, runAsUser: 500}}
    - {name: all-but, securityContext: {capabilities: {add: [ALL], drop: [CHOWN]}}}
    - {name: all-and-none, securityContext: {capabilities: {add: [ALL], drop: [ALL]}}}
capabilities-spelled:
  spec:
    containers:
    - {name: lower, securityContext: {capabilities: {add: [net_admin], drop: [all]}}}
    - {name: mixed, securityContext: {capabilities: {drop: [Net_Raw]}}}
    - {name: prefixed, securityContext: {capabilities: {add: [CAP_NET_ADMIN], drop: [CAP_KILL]}}}
capabilities-unknown:
  spec:
    containers:
    - {name: added, securityContext: {capabilities: {add: [ABSENT]}}}
    - {name: dropped, securityContext: {capabilities: {drop: [ABSENT]}}}
    - {name: blank, securityContext: {capabilities: {add: [""], drop: [""]}}}
privileges:
  spec:
    containers:
    - {name: no-escalation, securityContext: {allowPrivilegeEscalation: false, privileged: false}}
    - {name: selinux, securityContext: {seLinuxOptions: {level: "s0:c1"}, windowsOptions: {runAsUserName: a}}}
# Alone, because a Pod's containers share /etc/hosts, and another might read it before or after the write.
read-only:
  spec:
    containers:
    - {name: read-only, securityContext: {readOnlyRootFilesystem: true, procMount: Default}}
  script: {read-only: [write /tmp/a a, write /etc/hosts a, write /dev/shm/a a]}
privileged:
  spec:
    containers:
    - {name: root, securityContext: {privileged: true, capabilities: {drop: [ALL]}}}
    - {name: user, securityContext: {privileged: true, runAsUser: 500, readOnlyRootFilesystem: true}}
    - {name: seccomp, securityContext: {privileged: true, seccompProfile: {type: RuntimeDefault}}}
seccomp:
  spec:
    securityContext: {seccompProfile: {type: RuntimeDefault}}
    containers:
    - {name: inherits, securityContext: {runAsUser: 500}}
    - {name: unconfined, securityContext: {seccompProfile: {type: Unconfined}, appArmorProfile: {type: Unconfined}}}
    - {name: absent, securityContext: {seccompProfile: {type: Localhost, localhostProfile: absent.json}}}
sysctls:
  spec:
    securityContext:
      sysctls:
      - {name: net.ipv4.ip_unprivileged_port_start, value: "1024"}
      - {name: net/ipv4/ping_group_range, value: "1 2"}
      - {name: net.ipv4.ip_local_port_range, value: "20000\t30000"}
      - {name: net.ipv4.tcp_keepalive_time, value: " 0100"}
      - {name: kernel.shm_rmid_forced, value: "1"}
  inspect: [/proc/sys/net/ipv4/ip_local_port_range, /proc/sys/net/ipv4/tcp_keepalive_time,
    /proc/sys/kernel/shm_rmid_forced]
sysctl-unsafe: {spec: {securityContext: {sysctls: [{name: net.core.somaxconn, value: "1024"}]}}}
sysctl-invalid: {spec: {securityContext: {sysctls: [{name: net.ipv4.tcp_syncookies, value: a}]}}}
sysctl-empty: {spec: {securityContext: {sysctls: [{name: net.ipv4.ip_local_reserved_ports, value: ""}]}}}
shared-processes: {spec: {shareProcessNamespace: true, containers: [{name: a}, {name: b}]}}
host-processes:
  spec: {hostPID: true, hostIPC: true}
  # That is the node's own.
  ignore: mount /dev/(shm|mqueue)
account-without-token: {spec: {automountServiceAccountToken: false}}
mounted-passwd:
  objects: [{kind: ConfigMap, metadata: {name: etc}, data: {passwd: "own:x:1234:7::/home/own:/bin/sh\n"}}]
  spec:
    securityContext: {runAsUser: 1234}
    containers:
    - {name: file, volumeMounts: [{name: etc, mountPath: /etc/passwd, subPath: passwd}]}
    - {name: unmounted}
    volumes: [{name: etc, configMap: {name: etc}}]
