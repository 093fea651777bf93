# Only members may use the peer port, because peers are trusted. Clients and Prometheus may
# connect from anywhere in the Kubernetes cluster. Restrict this if you can.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
  policyTypes: ["Ingress"]
  ingress:
    - ports:
        - port: client
        - port: metrics
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
