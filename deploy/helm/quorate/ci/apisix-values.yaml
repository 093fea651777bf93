# The values that the chart of APISIX shares with its subchart `etcd`, except for the image.
enabled: true
prefix: /apisix
timeout: 30
replicaCount: 3
autoCompactionMode: periodic
autoCompactionRetention: 1h
service: {port: 2379}
auth:
  rbac: {create: false, rootPassword: ""}
  tls: {enabled: false, existingSecret: "", certFilename: "", certKeyFilename: "", verify: true, sni: ""}
