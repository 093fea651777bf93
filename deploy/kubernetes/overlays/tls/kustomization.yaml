# Three members with mutual TLS. See docs/operating/operations.md, *On Kubernetes*.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
# The names in certificates.yaml contain this namespace.
namespace: quorate
resources:
  - ../three
  # Without cert-manager, remove this line and create the secrets of statefulset.yaml yourself.
  - certificates.yaml
patches:
  - path: statefulset.yaml
