# Three members tolerate one failure.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
replicas:
  - name: quorate
    count: 3
configMapGenerator:
  - name: quorate-founding
    # Never change this value, even when you resize the cluster: docs/operating/operations.md,
    # *Scale*.
    literals:
      - founders=3
    options:
      disableNameSuffixHash: true
