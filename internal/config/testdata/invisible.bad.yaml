upstream: {url: "http://app"}
routes:
  - name: a
    path: "/pay "
  - name: b
    path: /or​ders
    missing_header: derive
    key_from: [{json: /id‎}]
  - name: c
    path: /a　b
    error_if: [{json: /e, equals: "late\u00a0"}]
