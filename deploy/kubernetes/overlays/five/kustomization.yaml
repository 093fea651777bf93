# Five members tolerate two failures.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
replicas:
  - name: quorate
    count: 5
configMapGenerator:
  - name: quorate-founding
    # Never change this value, even when you resize the cluster: docs/operating/operations.md,
    # *Scale*.
    literals:
      - founders=5
    options:
      disableNameSuffixHash: true
