# Two agents for the database of the participant `stock`: see ../../README.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: agent-stock
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: unanimo-agent
      app.kubernetes.io/instance: stock
  template:
    metadata:
      labels:
        app.kubernetes.io/name: unanimo-agent
        app.kubernetes.io/instance: stock
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: agent
          image: unanimo:0.2.0
          args: [agent, --participant=stock, "--listen=0.0.0.0:7201", "--advertise=$(POD_IP):7201", "--metrics=0.0.0.0:9102"]
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: UNANIMO_CLUSTER
              value: demo
            - name: UNANIMO_COORDINATORS
              value: unanimo-1.unanimo:7101,unanimo-2.unanimo:7101,unanimo-3.unanimo:7101
            - name: UNANIMO_CERTIFICATES
              value: /certificates
            - name: UNANIMO_DATABASE
              valueFrom:
                secretKeyRef:
                  name: stock-database
                  key: url
          ports:
            - name: grpc
              containerPort: 7201
            - name: metrics
              containerPort: 9102
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: certificate, mountPath: /certificates, readOnly: true}
      volumes:
        - name: certificate
          secret: {secretName: agent-stock, defaultMode: 0440}
