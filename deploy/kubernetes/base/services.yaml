# DNS names for peer traffic. A name must resolve before its pod is ready, because a member becomes
# ready only after its peers reach it.
apiVersion: v1
kind: Service
metadata:
  name: quorate-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ports:
    - name: client
      port: 2379
      targetPort: client
    - name: peer
      port: 2380
      targetPort: peer
---
# Routes clients to any ready member.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  ports:
    - name: client
      port: 2379
      targetPort: client
