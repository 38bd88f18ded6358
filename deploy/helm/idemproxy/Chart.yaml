apiVersion: v2
name: idemproxy
description: A reverse proxy that makes any HTTP service safe to retry, in front of a Service or as a sidecar
type: application
version: 1.2.0
appVersion: 1.2.0
kubeVersion: ">=1.30.0-0"
keywords: [idempotency, idempotency-key, reverse-proxy, sidecar, retries]
