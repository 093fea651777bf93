# Peers without TLS, which was the default of 0.2.0.
auth: {peer: {secureTransport: false}}
