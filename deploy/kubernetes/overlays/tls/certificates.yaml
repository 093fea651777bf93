# Two CAs, the certificates that the members share, and the first client. Anyone who can create a
# Certificate in this namespace can act as root or as a member.
# The renewal after 55 of 90 days precedes the members' warning.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: quorate-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-client-ca
spec:
  secretName: quorate-client-ca
  issuerRef: {name: quorate-self-signed}
  commonName: quorate-client-ca
  isCA: true
  duration: 87600h
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: quorate-client-ca
spec:
  ca: {secretName: quorate-client-ca}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-peer-ca
spec:
  secretName: quorate-peer-ca
  issuerRef: {name: quorate-self-signed}
  commonName: quorate-peer-ca
  isCA: true
  duration: 87600h
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: quorate-peer-ca
spec:
  ca: {secretName: quorate-peer-ca}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-server
spec:
  secretName: quorate-server
  issuerRef: {name: quorate-client-ca}
  dnsNames: ["*.quorate-peers.quorate.svc", quorate.quorate.svc, quorate, localhost]
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth]
  renewBefore: 840h
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-peer
spec:
  secretName: quorate-peer
  issuerRef: {name: quorate-peer-ca}
  dnsNames: ["*.quorate-peers.quorate.svc"]
  usages: [digital signature, server auth, client auth]
  renewBefore: 840h
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-root
spec:
  secretName: quorate-root
  issuerRef: {name: quorate-client-ca}
  commonName: root
  usages: [digital signature, client auth]
  renewBefore: 840h
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
