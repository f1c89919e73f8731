# The Secrets of the three nodes and an operator, made and renewed by cert-manager, instead of `unanimo cert init`.
# Other processes get their Secrets in the same way: docs/operations/security.md has the URI for each role.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: unanimo-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: unanimo-authority
spec:
  secretName: unanimo-authority
  issuerRef: {name: unanimo-self-signed}
  isCA: true
  commonName: unanimo authority
  subject: {organizations: [demo]}
  duration: 87600h
  # The authority keeps its key, so that certificates from before and after its renewal trust each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: unanimo
spec:
  ca:
    secretName: unanimo-authority
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: unanimo-1
spec:
  secretName: unanimo-1
  issuerRef: {name: unanimo}
  duration: 8760h
  renewBefore: 1440h
  commonName: node-1
  subject: {organizations: [demo]}
  uris: ["spiffe://demo/node/1"]
  dnsNames: [unanimo-1.unanimo, localhost, node.demo.unanimo]
  ipAddresses: [127.0.0.1, "::1"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: unanimo-2
spec:
  secretName: unanimo-2
  issuerRef: {name: unanimo}
  duration: 8760h
  renewBefore: 1440h
  commonName: node-2
  subject: {organizations: [demo]}
  uris: ["spiffe://demo/node/2"]
  dnsNames: [unanimo-2.unanimo, localhost, node.demo.unanimo]
  ipAddresses: [127.0.0.1, "::1"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: unanimo-3
spec:
  secretName: unanimo-3
  issuerRef: {name: unanimo}
  duration: 8760h
  renewBefore: 1440h
  commonName: node-3
  subject: {organizations: [demo]}
  uris: ["spiffe://demo/node/3"]
  dnsNames: [unanimo-3.unanimo, localhost, node.demo.unanimo]
  ipAddresses: [127.0.0.1, "::1"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: unanimo-operator
spec:
  secretName: unanimo-operator
  issuerRef: {name: unanimo}
  duration: 8760h
  renewBefore: 1440h
  commonName: operator
  subject: {organizations: [demo]}
  uris: ["spiffe://demo/operator/operator"]
  usages: [digital signature, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
