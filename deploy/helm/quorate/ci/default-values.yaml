# The defaults: three members with users, and with TLS for clients and peers.
