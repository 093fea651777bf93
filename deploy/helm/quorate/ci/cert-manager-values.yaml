# Five members, with everything that needs an operator.
replicaCount: 5
auth:
  client: {secureTransport: true, enableAuthentication: true, extraDnsNames: [store.example.com]}
  certManager: {enabled: true}
metrics:
  serviceMonitor: {enabled: true, additionalLabels: {release: prometheus}}
  prometheusRule: {enabled: true, additionalLabels: {release: prometheus}}
  dashboard: {enabled: true}
