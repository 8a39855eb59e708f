# Traefik reads certificates only from its dynamic configuration.
tls:
  certificates:
    - certFile: /run/secrets/tls-cert
      keyFile: /run/secrets/tls-key
