# After an edit, run `cox cluster apply`.
id: 5d0e7b52-93c4-4a1f-8b6e-2f7c1a9d3e40
name: home
servers:
  - me@10.0.0.1
  - me@10.0.0.2:2222
  - "me@[fd00::3]:22"
agents:
  - me@pi
settings:
  api-address: 10.0.0.10
  node-label: [disk=ssd, zone=a]
  tls-san: "*.example.com"
