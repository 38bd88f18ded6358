# An existing application, and the patch that adds idemproxy to it. See docs/guides/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - shop.yaml
patches:
  - path: sidecar-patch.yaml
# Copies the Service's targetPort to the proxy's port. If it isn't the name http, Kustomize fails, because a number would bypass the proxy.
replacements:
  - source: {kind: Service, name: shop, fieldPath: "spec.ports.[targetPort=http].targetPort"}
    targets:
      - select: {kind: Deployment, name: shop}
        fieldPaths: ["spec.template.spec.containers.[name=shop].ports.[containerPort=18080].name"]
