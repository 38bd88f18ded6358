store:
  type: postgres
  postgres:
    url: postgres://proxy:s3cret@db/app?sslmode=verify-full
    table: app.keys
    auto_migrate: false
    purge_interval: 5m
    max_conns: 20
  encryption:
    keys:
      - {id: k2, key_file: /run/secrets/k2}
      - {id: k1, key: 00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff}
