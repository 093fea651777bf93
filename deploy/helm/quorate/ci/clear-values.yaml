# Peers without TLS.
auth: {peer: {secureTransport: false}}
