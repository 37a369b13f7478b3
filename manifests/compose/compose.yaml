# A cluster of one server and two agents, for Docker Compose. It is not a Kubernetes manifest.
#
#   docker compose up --wait
#   docker compose exec server kubectl get nodes
#   docker compose down             # add --volumes to delete the cluster
name: cox

x-node: &node
  image: ${COX_IMAGE:-coxswain}
  privileged: true

x-agent: &agent
  <<: *node
  command: agent --server https://server:6443 --token-file /join/token
  depends_on:
    server:
      condition: service_healthy

services:
  server:
    <<: *node
    hostname: server
    command: server
    ports:
      - 127.0.0.1:${COX_API_PORT:-6443}:6443
      - 127.0.0.1:${COX_HTTP_PORT:-80}:80
      - 127.0.0.1:${COX_HTTPS_PORT:-443}:443
    volumes:
      - server:/var/lib/cox
      - join:/join
    # The agents wait for this check. The first time that the server is ready, it creates their join token.
    healthcheck:
      test: |
        set -e
        cox get --raw /readyz
        umask 077
        test -s /join/token || cox token create --ttl 0 >/join/token
      interval: 3s
      start_period: 2m

  agent-1:
    <<: *agent
    hostname: agent-1
    volumes:
      - agent-1:/var/lib/cox
      - join:/join:ro

  agent-2:
    <<: *agent
    hostname: agent-2
    volumes:
      - agent-2:/var/lib/cox
      - join:/join:ro

volumes:
  server:
  agent-1:
  agent-2:
  join:
