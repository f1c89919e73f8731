# Gives each node a DNS name: unanimo-1.unanimo:7101.
apiVersion: v1
kind: Service
metadata:
  name: unanimo
  labels:
    app.kubernetes.io/name: unanimo
spec:
  clusterIP: None
  # Nodes have to resolve each other's names before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: unanimo
  ports:
    - name: grpc
      port: 7101
    - name: metrics
      port: 9101
