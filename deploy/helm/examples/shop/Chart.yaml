apiVersion: v2
name: shop
description: An example application chart that runs idemproxy as a sidecar in a Deployment and a Job
type: application
version: 0.1.0
appVersion: 0.1.0
dependencies:
  - name: idemproxy
    version: ">=1.0.0-0"
    repository: file://../../idemproxy
