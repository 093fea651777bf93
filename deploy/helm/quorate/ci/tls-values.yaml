# Mutual TLS with the CAs of the chart.
auth:
  client: {secureTransport: true, enableAuthentication: true}
