apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate-peers
  # Pods start in parallel, because founding a cluster requires all members.
  podManagementPolicy: Parallel
  # Each pod is updated after the previous one is ready.
  updateStrategy:
    type: RollingUpdate
  template:
    metadata:
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "2381"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      # This period covers both the preStop hook and the graceful shutdown.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # A host failure should affect only one member.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quorate
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
      containers:
        - name: quorate
          image: quorate
          imagePullPolicy: IfNotPresent
          command: ["/bin/sh", "/etc/quorate/start.sh"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # The number of founding pods. The overlay sets it, and it must never change.
            - name: FOUNDERS
              valueFrom:
                configMapKeyRef:
                  name: quorate-founding
                  key: founders
            # The founding pods that were removed and added again, if any.
            - name: JOINED
              valueFrom:
                configMapKeyRef:
                  name: quorate-founding
                  key: joined
                  optional: true
            - name: QUORATE_DATA_DIR
              value: /var/lib/quorate/data
            # Probes and Prometheus need no credentials at this URL.
            - name: QUORATE_LISTEN_METRICS_URLS
              value: http://0.0.0.0:2381
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          # A member has ten minutes to recover its log at startup.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 3
          lifecycle:
            preStop:
              # Clients are routed to other members during this hook. The shutdown would do the same
              # work, but within its own time limit.
              exec:
                command: ["/bin/sh", "-c", "quorate move-leader --from \"$POD_NAME\""]
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
            limits:
              memory: 4Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            - name: start
              mountPath: /etc/quorate
              readOnly: true
      volumes:
        - name: start
          configMap:
            name: quorate-start
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 8Gi
