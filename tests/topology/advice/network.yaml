# Policies, Services, Ingresses and names. README.md explains the fields.

- name: ingress-policy
  gate: true
  reasons: [RouteErrors, NetworkPolicyBlocks]
  ingress: {}
  objects:
    NetworkPolicy/own: {spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}}
- name: ingress-deny-all
  reasons: [NetworkPolicyBlocks]
  advice: if the Ingress may connect
  ingress: {}
  objects:
    NetworkPolicy/deny: {spec: {podSelector: {}}}
- name: other-ingress-policy
  reasons: [NetworkPolicyBlocks]
  says: no namespace has the label
  ingress: {}
  objects:
    NetworkPolicy/chart:
      spec:
        podSelector: {}
        ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress-nginx}}}]}]
- name: policy-service-port
  reasons: [NetworkPolicyBlocks]
  app: {node: m1}
  objects:
    NetworkPolicy/web: {spec: {podSelector: {}, ingress: [{ports: [{port: 80}]}]}}
- name: policy-port-name
  reasons: [NetworkPolicyBlocks]
  says: a port named web, which no container declares
  app: {node: m1}
  objects:
    NetworkPolicy/web: {spec: {podSelector: {}, ingress: [{ports: [{port: web}]}]}}
- name: namespace-label
  gate: true
  reasons: [NetworkPolicyBlocks]
  says: no namespace has the label name=$NS
  ask: namespace/$NS-db
  app: {url: 'http://db.$NS-db/group'}
  db: {namespace: $NS-db}
  objects:
    NetworkPolicy/db:
      metadata: {namespace: $NS-db}
      spec: {podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {name: $NS}}}]}]}
- name: unknown-label
  reasons: [NetworkPolicyBlocks]
  says: no namespace has the label team=shop
  app: {url: 'http://db/group'}
  db: {}
  advice: label namespace
  fill: {NAMESPACE: $NS}
  objects:
    NetworkPolicy/db:
      spec:
        podSelector: {matchLabels: {app: db}}
        ingress: [{from: [{namespaceSelector: {matchLabels: {team: shop}}}]}]
- name: other-namespace
  reasons: [ReadinessProbeFailed, NetworkPolicyBlocks]
  app: {url: 'http://db.$NS-db/group'}
  db: {namespace: $NS-db}
  objects:
    NetworkPolicy/db: {metadata: {namespace: $NS-db}, spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}}
- name: policy-pod-label
  reasons: [NetworkPolicyBlocks]
  says: no Pod there has role=client
  app: {url: 'http://db/group'}
  db: {}
  objects:
    NetworkPolicy/db:
      spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {role: client}}}]}]}
# One command must allow DNS, the client's egress and the server's ingress.
- name: default-deny
  reasons: [ReadinessProbeFailed, NetworkPolicyBlocks]
  ask: deployment/app
  app: {url: 'http://db/group'}
  db: {}
  objects:
    NetworkPolicy/deny: {spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}
    NetworkPolicy/visitors: {spec: {podSelector: {matchLabels: {app: app}}, ingress: [{}]}}
- name: egress-dns
  reasons: [ReadinessProbeFailed, NetworkPolicyBlocks]
  app: {url: 'http://db/group'}
  db: {}
  objects:
    NetworkPolicy/own: {spec: {podSelector: {}, policyTypes: [Egress], egress: [{to: [{podSelector: {}}]}]}}
# The Service leads to each of the three servers.
- name: egress-api
  reasons: [NetworkPolicyBlocks]
  says: Kubernetes API server
  app:
    curl: true
    probe: true
    script: |
      all() { for i in $(seq 20); do curl -ksS -m 5 https://$KUBERNETES_SERVICE_HOST/livez || return; done; }
      until all; do sleep 2; done
  objects:
    NetworkPolicy/dns: {spec: {podSelector: {}, policyTypes: [Egress], egress: [{ports: [{port: 53, protocol: UDP}]}]}}

- name: internal-local
  reasons: [NoLocalEndpoints]
  app: {url: 'http://db/group', node: m1}
  db: {node: m2, service: {internalTrafficPolicy: Local}}
- name: internal-local-visitor
  reasons: [NoLocalEndpoints]
  notice: true
  app: {node: m2, service: {internalTrafficPolicy: Local}}
- name: external-local
  reasons: [NoLocalEndpoints]
  notice: true
  app: {node: m2, service: {type: NodePort, externalTrafficPolicy: Local}}
  works: curl -fsS -m 3 --noproxy '*' 172.31.99.3:$(c get service/app -o 'jsonpath={.spec.ports[0].nodePort}')/group

- {name: selector-typo, reasons: [SelectorMismatch], app: {service: {selector: {app: pap}}}}
- name: selector
  reasons: [SelectorMismatch]
  app: {service: {selector: {app: storefront}}}
  advice: change its selector to app=app
  edit: {app: {service: null}}
- name: no-selector
  reasons: [NoEndpoints]
  app: {service: {selector: null}}
  advice: add spec.selector
  run: c set selector service/app app=app
- name: slice-port-name
  reasons: [WrongTargetPort]
  break: |
    ip=$(c get pods -l app=app -o 'jsonpath={.items[0].status.podIP}')
    c patch service/app -p '{"spec":{"selector":null}}'
    c delete endpoints/app
    c delete endpointslices -l kubernetes.io/service-name=app
    echo "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{name: web, port: 8080}],
      metadata: {name: own, labels: {kubernetes.io/service-name: app}}, endpoints: [{addresses: [$ip]}]}" |
      sed '1i ---' | c create -f -
  advice: give the port the same name
  run: c patch service/app --type=json -p '[{"op":"add","path":"/spec/ports/0/name","value":"web"}]'
- name: target-port
  reasons: [WrongTargetPort]
  app: {container: {ports: [{containerPort: 8080}]}, service: {ports: [{port: 80, targetPort: 8000}]}}
- name: target-port-name
  reasons: [WrongTargetPort]
  app: {container: {ports: [{containerPort: 8080}]}, service: {ports: [{port: 80, targetPort: http}]}}
# The Service's other port works.
- name: one-target-port-name
  reasons: [WrongTargetPort]
  never: no ready endpoints
  says: failed, the last
  app: {service: {ports: [{name: a, port: 80, targetPort: http}, {name: b, port: 81, targetPort: 8080}]}}
  ingress: {}
  advice: set targetPort to the app's port
  edit: {app: {service: {ports: [{name: a, port: 80, targetPort: 8080}, {name: b, port: 81, targetPort: 8080}]}}}
- name: protocol
  reasons: [NotListening]
  app: {service: {ports: [{port: 80, targetPort: 8080, protocol: UDP}]}}
  advice: set that port's protocol to TCP
  run: c patch service/app --type=json -p '[{"op":"replace","path":"/spec/ports/0/protocol","value":"TCP"}]'
- name: loopback
  reasons: [ListensOnLoopback]
  app: {env: {LISTEN: '127.0.0.1:8080'}}
  advice: listen on 0.0.0.0
  edit: {app: {env: {LISTEN: '0.0.0.0:8080'}}}

- name: ingress-port
  gate: true
  reasons: [ServicePortMissing]
  never: no ready endpoints
  says: failed, the last
  ingress: {port: 8080}
- name: ingress-service
  reasons: [ServiceMissing]
  ingress: {service: shop}
  advice: correct its name
  edit: {ingress: {service: app}}
- {name: ingress-class, reasons: [IngressClassMissing], ingress: {spec: {ingressClassName: other}}}
- name: class-annotation
  reasons: [IngressClassMissing]
  ingress: {annotations: {kubernetes.io/ingress.class: other}}
- name: prefix
  reasons: [PathNotServed]
  notice: true
  ingress: {path: /shop}
  advice: 'set path: /shop(/|$)(.*), pathType: ImplementationSpecific'
  edit: {ingress: {path: '/shop(/|$)(.*)', annotations: {nginx.ingress.kubernetes.io/rewrite-target: /$2}}}
- name: tls-secret
  reasons: [SecretMissing]
  ingress:
    annotations: {nginx.ingress.kubernetes.io/ssl-redirect: 'false'}
    spec: {tls: [{hosts: [$NS.test], secretName: tls}]}
  setup: &certificate >-
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$NS.test
    -addext subjectAltName=DNS:$NS.test -keyout key -out cert
  works: &https curl -fsS --noproxy '*' --cacert cert --resolve $NS.test:443:172.31.99.2 https://$NS.test/group
  fill: {cert=FILE: cert=cert, key=FILE: key=key}
- name: expired-certificate
  reasons: [CertificateExpiring]
  ingress:
    annotations: {nginx.ingress.kubernetes.io/ssl-redirect: 'false'}
    spec: {tls: [{hosts: [$NS.test], secretName: tls}]}
  setup: |
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$NS.test -keyout key -out request \
      -addext subjectAltName=DNS:$NS.test
    openssl x509 -req -in request -key key -days 0 -copy_extensions copy -out cert
    c create secret tls tls --cert=cert --key=key
  works: *https
  advice: put a new certificate in the Secret
  prepare: *certificate
  run: c create secret tls tls --cert=cert --key=key --dry-run=client -o yaml | c replace -f -

- name: client-port
  reasons: [ServicePortMissing]
  app: {url: 'http://db:8080/group'}
  db: {}
  advice: use the Service's port 80
  edit: {app: {url: 'http://db:80/group'}}
- name: headless-port
  reasons: [ServicePortMissing]
  app: {script: 'wget -qO- http://db:$DB_PORT/group', env: {DB_HOST: db, DB_PORT: '80'}}
  db: {service: {clusterIP: None}}
  advice: connect to port 8080
  edit: {app: {env: {DB_PORT: '8080'}}}
- name: dependency
  reasons: [Dependency, SelectorMismatch]
  app: {url: 'http://db/group'}
  db: {service: {selector: {app: dbb}}}
  advice: change its selector to app=db
  edit: {db: {service: null}}
- name: host-namespace
  reasons: [NameNotResolved]
  says: so its name is store.$NS-db
  app: {url: 'http://store/group'}
  objects:
    Service/store: {metadata: {namespace: $NS-db}, spec: {selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}}
  db: {namespace: $NS-db}
  advice: correct the name in variable URL
  edit: {app: {url: 'http://store.$NS-db/group'}}
- name: init-waits
  reasons: [InitContainerStuck, NameNotResolved]
  app:
    pod:
      initContainers:
        - {name: i, image: 'shell:dev', command: [sh, -c, 'until wget http://dbs/group; do sleep 2; done']}
  db: {}
  advice: correct the name in the command of i
  edit:
    app:
      pod:
        initContainers:
          - {name: i, image: 'shell:dev', command: [sh, -c, 'until wget http://db/group; do sleep 2; done']}
- name: dns-policy
  reasons: [NameNotResolved]
  app: {script: 'wget http://db/group', pod: {dnsPolicy: Default}}
  db: {}
  advice: 'set dnsPolicy: ClusterFirst'
  edit: {app: {pod: {dnsPolicy: ClusterFirst}}}
- name: localhost
  reasons: [ConnectsToLocalhost]
  app:
    script: 'wget http://$DB/group || { echo "dial tcp $DB: connection refused"; false; }'
    env: {DB: 'localhost:81'}
  db: {service: {ports: [{port: 81, targetPort: 8080}]}}
  advice: the Service's name as the host
  edit: {app: {env: {DB: 'db:81'}}}
- name: tls
  reasons: [TlsMismatch]
  app:
    script: 'case $DB in https*) echo "error: server gave HTTP response to HTTPS client"; exit 1; esac; wget $DB'
    env: {DB: 'https://db:80/group'}
  db: {}
  advice: or no TLS, in variable DB
  edit: {app: {env: {DB: 'http://db:80/group'}}}
- name: service-link
  reasons: [ServiceLink]
  app: {script: 'case $DB_PORT in tcp*) echo "error: invalid port $DB_PORT"; exit 1; esac'}
  objects:
    Service/db: {spec: {ports: [{port: 80, targetPort: 8080}], selector: {app: app}}}
  advice: 'enableServiceLinks: false'
  edit: {app: {pod: {enableServiceLinks: false}}}
