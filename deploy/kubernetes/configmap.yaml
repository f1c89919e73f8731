# One file for each pod, so that an empty node can take the place of a lost one under a new id. coordinator/config/node1.toml explains
# every key; the settings that all nodes share are environment variables in statefulset.yaml.
apiVersion: v1
kind: ConfigMap
metadata:
  name: unanimo
data:
  peers: 1=unanimo-1.unanimo:7101,2=unanimo-2.unanimo:7101,3=unanimo-3.unanimo:7101
  unanimo-1.toml: |
    cluster = "demo"
    node = 1
  unanimo-2.toml: |
    cluster = "demo"
    node = 2
  unanimo-3.toml: |
    cluster = "demo"
    node = 3
