# A single member, for evaluation. The cluster is unavailable while its pod is down.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
replicas:
  - name: quorate
    count: 1
configMapGenerator:
  - name: quorate-founding
    # Never change this value, even when you resize the cluster: docs/operating/operations.md,
    # *Scale*.
    literals:
      - founders=1
    options:
      disableNameSuffixHash: true
