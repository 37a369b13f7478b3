# What `cox app enable` installs. After a change, raise the CRD's annotation delivery.coxswain.io/revision.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cox:apps-view
  labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}
rules:
- {apiGroups: [delivery.coxswain.io], resources: [apps, apps/status], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cox:apps-edit
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true"}
rules:
- {apiGroups: [delivery.coxswain.io], resources: [apps], verbs: [create, delete, deletecollection, patch, update]}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: apps.delivery.coxswain.io
  annotations: {delivery.coxswain.io/revision: "4"}
spec:
  group: delivery.coxswain.io
  scope: Namespaced
  names: {kind: App, plural: apps, singular: app}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
    - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].message'}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    - {name: Live, type: string, jsonPath: .status.lastAppliedRevision, priority: 1}
    - {name: URL, type: string, jsonPath: .spec.url, priority: 1}
    schema:
      openAPIV3Schema:
        type: object
        description: Tests, builds and deploys each new commit of a Git repository, or each new version of a chart.
        required: [spec]
        properties:
          metadata:
            type: object
            properties:
              name: {type: string, maxLength: 53, pattern: '^[a-z]([-a-z0-9]*[a-z0-9])?$'}
          spec:
            type: object
            description: What to deploy, and how. Durations are in Go's notation, such as 1m30s.
            x-kubernetes-validations:
            - {rule: 'has(self.url) || has(self.chart)', message: url or chart must be set}
            - rule: '!has(self.url) || !has(self.chart) || (has(self.valuesFiles) && size(self.valuesFiles) > 0)'
              message: beside chart, url only supplies valuesFiles, which must then be set
            - rule: '!has(self.chart) || has(self.url) || !has(self.secretRef) || !has(self.chart.secretRef)'
              message: without url, only one of secretRef and chart.secretRef may be set
            - rule: >-
                !has(self.chart) ||
                !(has(self.variables) || has(self.secretVariables) || has(self.replicas) || has(self.hosts))
              message: variables, secretVariables, replicas and hosts do not apply to a chart; use values
            - rule: '!has(self.chart) || !(has(self.buildArgs) || has(self.buildSecrets))'
              message: buildArgs and buildSecrets do not apply to a chart
            - rule: '!has(self.role) || !has(self.serviceAccountName)'
              message: role applies only to the default ServiceAccount
            properties:
              url:
                type: string
                minLength: 1
                maxLength: 2048
                description: The Git repository, over HTTP, HTTPS or SSH. Beside chart, it only supplies valuesFiles.
              ref:
                type: object
                maxProperties: 1
                description: What to follow. The repository's default branch if absent.
                properties:
                  branch: {type: string, minLength: 1, maxLength: 255, description: A branch.}
                  tag:
                    type: string
                    minLength: 1
                    maxLength: 255
                    description: A tag, or a pattern with * of which the highest version is taken.
                  semver: {type: string, minLength: 1, maxLength: 255, description: A range of versions of tags.}
              secretRef:
                type: object
                description: >-
                  A Secret with credentials for url, or without url for chart: username and password, bearerToken, or
                  identity and known_hosts; and ca.crt.
                required: [name]
                properties: &secret
                  name: &name
                    type: string
                    maxLength: 253
                    pattern: '^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$'
                    description: The Secret's name, in the App's namespace.
              path: {type: string, maxLength: 1024, description: The directory of the manifests in the repository.}
              chart:
                type: object
                description: A chart from a Helm repository or an OCI registry.
                required: [url, name]
                properties:
                  url: {type: string, minLength: 1, maxLength: 2048, description: 'Starts with https:// or oci://.'}
                  name: {type: string, minLength: 1, maxLength: 255, description: The chart's name.}
                  version: {type: string, maxLength: 255, description: A version or a range. The newest if absent.}
                  insecure: {type: boolean, description: The OCI registry has no TLS.}
                  secretRef:
                    type: object
                    description: A Secret with the chart's credentials. Beside url, the App's own secretRef is Git's.
                    required: [name]
                    properties: *secret
              valuesFiles:
                type: array
                maxItems: 16
                description: More values files for a chart, relative to the repository's root. Later ones win.
                items: {type: string, maxLength: 1024}
              values:
                type: object
                description: Values for a Helm chart.
                x-kubernetes-preserve-unknown-fields: true
              interval: &duration
                type: string
                maxLength: 32
                pattern: '^(0|([0-9]+(\.[0-9]+)?(ms|s|m|h))+)$'
                description: The time between polls, from 1s to 720h. 1m if absent.
              timeout:
                <<: *duration
                description: How long the rollout, and each hook, may take. 5m if absent.
              settle:
                <<: *duration
                description: How long a finished rollout must be free of problems. 10s if absent.
              suspend: {type: boolean, description: 'Stops polls, runs and the correction of drift.'}
              prune: {type: boolean, description: Whether objects that left the manifests are deleted. True if absent.}
              deletionPolicy:
                type: string
                enum: [MirrorPrune, Delete, Orphan]
                description: Whether deleting the App deletes its objects. If absent, it does unless prune is false.
              rollback:
                type: boolean
                description: Whether a failed rollout is undone. True if absent. A rollback undoes no migration.
              adopt: {type: boolean, description: Whether existing objects that no other App owns are taken over.}
              serviceAccountName:
                <<: *name
                description: The ServiceAccount that applies the manifests. If absent, app-NAME is created.
              role:
                type: string
                enum: [edit, admin]
                description: The ClusterRole that the default ServiceAccount has in the namespace. edit if absent.
              artifacts:
                type: array
                maxItems: 32
                description: The images to build. If empty, those of skaffold.yaml, or else the root Dockerfile.
                items:
                  type: object
                  required: [image]
                  properties:
                    image: {type: string, minLength: 1, maxLength: 255, description: The name that the manifests use.}
                    context: {type: string, maxLength: 1024, description: The build's directory. The root if absent.}
                    dockerfile: {type: string, maxLength: 1024, description: Relative to context.}
              build: {type: boolean, description: Whether images are tested and built. True if absent.}
              push:
                type: object
                description: A registry that also gets the built images.
                required: [repository]
                properties:
                  repository:
                    type: string
                    minLength: 1
                    maxLength: 255
                    description: Such as registry.example/team. The image's name is appended.
                  secretRef:
                    type: object
                    description: A Secret of the type kubernetes.io/dockerconfigjson.
                    required: [name]
                    properties: *secret
              host: {type: string, maxLength: 253, description: The Ingress host of an App without manifests.}
              hosts:
                type: array
                maxItems: 32
                description: More Ingress hosts, of an App without manifests or of Compose services.
                items:
                  type: object
                  required: [name]
                  properties:
                    name: {type: string, minLength: 1, maxLength: 253, description: Such as shop.example.com.}
                    service:
                      type: string
                      minLength: 1
                      maxLength: 63
                      description: The Compose service. It may be absent if only one publishes a port.
                    port:
                      type: integer
                      minimum: 1
                      maximum: 65535
                      description: The container's port. It may be absent if the service has only one.
              variables:
                type: object
                maxProperties: 256
                description: >-
                  The environment of an App without manifests. For a Compose file, it is what the shell's environment is
                  to docker compose.
                additionalProperties: &value {type: string, maxLength: 32768}
              secretVariables:
                type: object
                description: Variables whose values are secret. They win over those in variables.
                required: [secretRef]
                properties:
                  secretRef:
                    type: object
                    description: A Secret with an entry for each variable. Changing its content starts no run.
                    required: [name]
                    properties: *secret
              replicas:
                type: object
                maxProperties: 100
                description: The number of Pods by Compose service, or under the App's name if it has no manifests.
                additionalProperties: {type: integer, minimum: 0, maximum: 1000}
              buildArgs:
                type: object
                maxProperties: 256
                description: Values for ARG, in every image.
                additionalProperties: *value
              buildSecrets:
                type: object
                description: Secrets for RUN --mount=type=secret.
                required: [secretRef]
                properties:
                  secretRef:
                    type: object
                    description: A Secret with an entry for each ID.
                    required: [name]
                    properties: *secret
              pull:
                type: object
                description: Logins for base images and chart dependencies.
                required: [secretRef]
                properties:
                  secretRef:
                    type: object
                    description: A Secret of the type kubernetes.io/dockerconfigjson.
                    required: [name]
                    properties: *secret
              promoteOnly:
                type: boolean
                description: The App polls and builds nothing, and gets its revisions from cox app promote.
              promotion:
                type: object
                description: Written by cox app promote. A revision of another App, and the images to deploy it with.
                required: [namespace, name, revision]
                properties:
                  namespace: &label
                    type: string
                    maxLength: 63
                    pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                    description: The other App's namespace. The author needs the right to create Pods there.
                  name:
                    <<: *label
                    description: The other App's name.
                  revision:
                    type: string
                    maxLength: 256
                    pattern: '^[0-9A-Za-z][-+._@0-9A-Za-z]*$'
                    description: A commit's whole hash, or a chart's version.
                  reference: {type: string, maxLength: 512, description: Such as refs/heads/main.}
                  requestedAt: {type: string, maxLength: 64, description: A new value repeats the promotion.}
                  images:
                    type: array
                    maxItems: 32
                    description: The images that the other App has for the revision.
                    items:
                      type: object
                      required: [name, reference, id]
                      properties:
                        name: {type: string, maxLength: 255, description: The name in the manifests.}
                        reference: {type: string, maxLength: 512, description: The name in the other App's Pods.}
                        id: {type: string, maxLength: 128, description: The image's ID on one architecture.}
                        recipe:
                          type: object
                          description: What the image was built from.
                          properties:
                            dockerfile: {type: string, maxLength: 4096}
                            context: {type: string, maxLength: 4096}
                            target: {type: string, maxLength: 255}
                            args:
                              type: object
                              maxProperties: 1024
                              description: A checksum of each build argument.
                              additionalProperties: {type: string, maxLength: 64}
              decryption:
                type: object
                description: Decrypts files that SOPS has encrypted.
                required: [provider, secretRef]
                properties:
                  provider: {type: string, enum: [sops], description: Always sops.}
                  secretRef:
                    type: object
                    description: A Secret whose entries that end in .agekey are age identities.
                    required: [name]
                    properties: *secret
              webhook:
                type: object
                description: Lets GitHub, GitLab or Gitea ask for a poll at /cox/hooks/NAMESPACE/NAME.
                required: [secretRef]
                properties:
                  secretRef:
                    type: object
                    description: A Secret whose entry token is the webhook's secret.
                    required: [name]
                    properties: *secret
              commitStatus:
                type: object
                description: Reports each run to the forge, as the commit's status.
                required: [type, secretRef]
                properties:
                  type: {type: string, enum: [github, gitlab, gitea], description: The kind of forge.}
                  address:
                    type: string
                    maxLength: 2048
                    description: The repository's web address, if it does not follow from url.
                  secretRef:
                    type: object
                    description: A Secret whose entry token is an API token.
                    required: [name]
                    properties: *secret
              checks:
                type: object
                description: What a version must pass before it stays.
                properties:
                  signed: {type: boolean, description: Every image must match an image policy and pass it.}
                  scan:
                    type: object
                    description: Scans the images before they are applied.
                    properties:
                      severity:
                        type: string
                        maxLength: 16
                        description: The lowest severity at which a new finding fails the run.
                  load:
                    type: object
                    description: A load test after the rollout.
                    required: [target]
                    properties:
                      target: {type: string, maxLength: 2048, description: service/NAME or ingress/NAME.}
                      rate: {type: integer, minimum: 1, maximum: 1000000, description: Requests per second.}
                      duration:
                        <<: *duration
                        description: How long the test runs.
                      thresholds:
                        type: array
                        maxItems: 32
                        description: In k6's spelling, such as http_req_duration:p(99)<200.
                        items: {type: string, maxLength: 255}
                  drill:
                    type: object
                    description: A failure drill after the rollout.
                    required: [target]
                    properties:
                      target: {type: string, maxLength: 320, description: Such as deploy/web.}
                      service:
                        type: string
                        maxLength: 2048
                        description: Where the requests go, such as service/web:80/path.
                      faults:
                        type: array
                        maxItems: 7
                        description: The faults to inject.
                        items: {type: string, enum: [kill, freeze, partition, loss, delay, drain, restart]}
          status:
            type: object
            description: Written by the controller.
            properties:
              observedGeneration: {type: integer, description: The generation that the status describes.}
              conditions:
                type: array
                description: Ready and Reconciling.
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status]
                  properties:
                    type: {type: string}
                    status: {type: string, enum: ["True", "False", Unknown]}
                    reason: {type: string}
                    message: {type: string}
                    lastTransitionTime: {type: string, format: date-time}
              lastAppliedRevision: {type: string, description: The last good revision.}
              lastAttemptedRevision: {type: string, description: The newest revision that was found.}
              lastAttemptedSpec: {type: string, description: The hash of the spec at that time.}
              lastHandledReconcileAt: {type: string, description: The last request for a poll that was handled.}
              lastHandledRetry: {type: string, description: The last request for a retry that was handled.}
              lastHandledRollback: {type: string, description: The last request for a rollback that was handled.}
              held: {type: boolean, description: A rollback on request stays until the next revision.}
              promotion:
                type: object
                description: The state of spec.promotion.
                properties:
                  request: {type: string, description: Its revision and requestedAt.}
                  overrides: {type: string, description: The newest revision of the App's own source.}
                  ended: {type: boolean, description: A newer revision or a rollback has replaced it.}
              runs:
                type: array
                maxItems: 10
                description: The last runs, newest first.
                items:
                  type: object
                  properties:
                    number: {type: integer}
                    trigger: {type: string, description: 'Revision, Spec, Retry, Rollback or Rebuild.'}
                    revision: {type: string}
                    reference: {type: string}
                    subject: {type: string, description: The first line of the commit message.}
                    specHash: {type: string}
                    retries: {type: integer, description: How often it ran again after a fault of the environment.}
                    outcome: {type: string, description: 'Running, Live, Replaced, Failed, RolledBack or Canceled.'}
                    startedAt: {type: string, format: date-time}
                    steps:
                      type: array
                      items:
                        type: object
                        properties:
                          step: {type: string}
                          milliseconds: {type: integer, description: Absent while the step runs.}
                    failure:
                      type: object
                      properties:
                        step: {type: string}
                        fault: {type: string, description: 'Revision, or Environment, which is retried.'}
                        message: {type: string}
                        missingRights:
                          type: array
                          maxItems: 200
                          description: What the App's ServiceAccount lacks. cox app grant grants it.
                          items:
                            type: object
                            properties:
                              namespace: {type: string, description: Empty for the whole cluster.}
                              group: {type: string}
                              resource: {type: string, description: 'Such as pods or pods/log, or a URL path.'}
                              name: {type: string, description: Empty for all objects.}
                              verbs: {type: array, items: {type: string}}
                    warnings:
                      type: array
                      maxItems: 10
                      description: What did not fail the run, but should be acted on.
                      items: {type: string}
                    canary:
                      type: string
                      description: The state of the new replicas that are tried first, with their counts.
                    promotedFrom: {type: string, description: The App from which the release was promoted.}
                    unchanged:
                      type: boolean
                      description: It rendered the same objects as an earlier good run, so it applied nothing.
