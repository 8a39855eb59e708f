# Portainer at https://NODE:9443, with an agent on each node. Its users have root on every node.
services:
  agent:
    image: portainer/agent:lts
    networks: [agents]
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - /var/lib/docker/volumes:/var/lib/docker/volumes
    deploy:
      mode: global

  portainer:
    image: portainer/portainer-ce:lts
    command:
      - --host=tcp://tasks.agent:9001
      - --tlsskipverify # the agents' certificates are self-signed
      - --admin-password-file=/run/secrets/portainer-password
    ports: ["9443:9443"]
    networks: [agents]
    volumes: [data:/data]
    secrets: [portainer-password]
    deploy:
      # The volume is local to its node.
      placement: {constraints: [node.labels.portainer == true]}

networks:
  agents:

volumes:
  data:

secrets:
  portainer-password: {external: true}
