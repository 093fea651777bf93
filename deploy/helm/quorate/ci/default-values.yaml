# The defaults: three members with users, and with TLS between them.
