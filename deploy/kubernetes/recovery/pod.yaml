# For `unanimo restore` and `unanimo recover` on the volume of unanimo-1, while no node runs: see "A lost cluster" in ../../README.md.
# The environment is that of unanimo-1 in ../statefulset.yaml.
apiVersion: v1
kind: Pod
metadata:
  name: unanimo-recovery
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: unanimo
      image: unanimo:0.2.0
      command: [sleep, infinity]
      env:
        - name: UNANIMO_PEERS
          valueFrom:
            configMapKeyRef:
              name: unanimo
              key: peers
        - name: UNANIMO_LISTEN
          value: 0.0.0.0:7101
        - name: UNANIMO_CERTIFICATES
          value: /certificates/unanimo-1
        - name: UNANIMO_DATA
          value: /var/lib/unanimo/data
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - {name: configuration, mountPath: /etc/unanimo, readOnly: true}
        - {name: certificate-1, mountPath: /certificates/unanimo-1, readOnly: true}
        - {name: data, mountPath: /var/lib/unanimo}
  volumes:
    - name: configuration
      configMap:
        name: unanimo
    - name: certificate-1
      secret: {secretName: unanimo-1, defaultMode: 0440}
    - name: data
      persistentVolumeClaim:
        claimName: data-unanimo-1
