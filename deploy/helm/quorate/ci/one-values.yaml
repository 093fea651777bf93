# One member, and nothing optional.
replicaCount: 1
auth: {rbac: {create: false}, client: {secureTransport: false}, peer: {secureTransport: false}}
pdb: {create: false}
networkPolicy: {enabled: false}
metrics: {enabled: false}
