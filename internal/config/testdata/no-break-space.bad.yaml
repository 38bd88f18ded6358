upstream: {url: "http://app"}
routes:
  - name: a
