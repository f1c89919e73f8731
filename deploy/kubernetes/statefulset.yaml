apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: unanimo
  labels:
    app.kubernetes.io/name: unanimo
spec:
  serviceName: unanimo
  replicas: 3
  # The pods unanimo-1 to unanimo-3.
  ordinals:
    start: 1
  # Nodes start in parallel, because each is ready only once a majority runs.
  podManagementPolicy: Parallel
  # During a rolling update a node has time to catch up before the next one stops.
  minReadySeconds: 15
  selector:
    matchLabels:
      app.kubernetes.io/name: unanimo
  template:
    metadata:
      labels:
        app.kubernetes.io/name: unanimo
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node needs up to 12 seconds to hand over its leadership and to stop.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: unanimo
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: unanimo
      containers:
        - name: unanimo
          image: unanimo:0.2.0
          args: [serve, --config, /etc/unanimo/$(POD).toml]
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: UNANIMO_PEERS
              valueFrom:
                configMapKeyRef:
                  name: unanimo
                  key: peers
            - name: UNANIMO_LISTEN
              value: 0.0.0.0:7101
            - name: UNANIMO_METRICS_ADDRESS
              value: 0.0.0.0:9101
            - name: UNANIMO_CERTIFICATES
              value: /certificates/$(POD)
            - name: UNANIMO_DATA
              value: /var/lib/unanimo/data
          ports:
            - name: grpc
              containerPort: 7101
            - name: metrics
              containerPort: 9101
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 2
          # With the volume below, enough for 15 million remembered transactions: 170 a second for a day. See
          # docs/operations/sizing.md.
          resources:
            requests:
              cpu: 500m
              memory: 5Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: configuration
              mountPath: /etc/unanimo
              readOnly: true
            - {name: certificate-1, mountPath: /certificates/unanimo-1, readOnly: true}
            - {name: certificate-2, mountPath: /certificates/unanimo-2, readOnly: true}
            - {name: certificate-3, mountPath: /certificates/unanimo-3, readOnly: true}
            - name: data
              mountPath: /var/lib/unanimo
      volumes:
        - name: configuration
          configMap:
            name: unanimo
        # Each pod selects its certificate by pod name. Every pod mounts all three, because they share a template.
        - name: certificate-1
          secret: {secretName: unanimo-1, defaultMode: 0440}
        - name: certificate-2
          secret: {secretName: unanimo-2, defaultMode: 0440}
        - name: certificate-3
          secret: {secretName: unanimo-3, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
