# The base of a quorate cluster. The overlays set its size. See docs/operating/operations.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
labels:
  - pairs:
      app.kubernetes.io/name: quorate
    includeSelectors: true
    includeTemplates: true
resources:
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
  - network.yaml
configMapGenerator:
  - name: quorate-start
    files:
      - start.sh
images:
  - name: quorate
    newName: quorate
    newTag: latest
