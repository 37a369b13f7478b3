# After an edit, run `cox cluster apply`.
id: 5d0e7b52-93c4-4a1f-8b6e-2f7c1a9d3e40
servers:
  - host: root@10.0.0.1
    settings:
      node-name: first
agents:
  - host: root@10.0.0.4
    settings:
      node-ip: 10.0.0.4
  - root@10.0.0.5
server-settings:
  disable: [history, ingress]
agent-settings:
  data-dir: /srv/cox
  kubelet-arg: max-pods=42
