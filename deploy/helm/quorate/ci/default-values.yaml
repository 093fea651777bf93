# The defaults: three members with users.
