store:
  type: file
  file: {path: "", max_size: 1KiB}
  postgres:
    url: mysql://proxy:s3cret@db/app
    table: Keys;
    max_conns: 0
  encryption:
    keys:
      - {id: k1, key: short}
      - {id: k1}
