apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  template:
    spec:
      containers:
        - name: quorate
          env:
            - name: SCHEME
              value: https
            - name: QUORATE_LISTEN_CLIENT_URLS
              value: https://0.0.0.0:2379
            - name: QUORATE_LISTEN_PEER_URLS
              value: https://0.0.0.0:2380
            - name: QUORATE_CERT_FILE
              value: /etc/quorate-tls/server/tls.crt
            - name: QUORATE_KEY_FILE
              value: /etc/quorate-tls/server/tls.key
            - name: QUORATE_TRUSTED_CA_FILE
              value: /etc/quorate-tls/server/ca.crt
            - name: QUORATE_CLIENT_CERT_AUTH
              value: "true"
            - name: QUORATE_PEER_CERT_FILE
              value: /etc/quorate-tls/peer/tls.crt
            - name: QUORATE_PEER_KEY_FILE
              value: /etc/quorate-tls/peer/tls.key
            - name: QUORATE_PEER_TRUSTED_CA_FILE
              value: /etc/quorate-tls/peer/ca.crt
            - name: QUORATE_PEER_CLIENT_CERT_AUTH
              value: "true"
            # DNS can lag behind a pod's new address. The network policy restricts the callers.
            - name: QUORATE_PEER_SKIP_CLIENT_SAN_VERIFICATION
              value: "true"
          # The hook would need root's certificate. The shutdown also transfers the leadership.
          lifecycle: null
          volumeMounts:
            - name: server-tls
              mountPath: /etc/quorate-tls/server
              readOnly: true
            - name: peer-tls
              mountPath: /etc/quorate-tls/peer
              readOnly: true
      volumes:
        - name: server-tls
          secret:
            secretName: quorate-server
            defaultMode: 0440
        - name: peer-tls
          secret:
            secretName: quorate-peer
            defaultMode: 0440
