# Two clusters from one repository. This directory has what they share; `prod` and `test` have the differences.
#
# Try: hafen validate manifests/clusters/prod; hafen render manifests/clusters/prod --show-origin;
# hafen diff manifests/clusters/prod --from HEAD~1
#
# The Overlay of a base declares the variables that its documents use. Each cluster must set those without a default.
apiVersion: hafen/v1alpha1
kind: Overlay
metadata: { name: base }
spec:
  variables:
    cluster: { type: String, description: The name of the cluster }
    network: { type: String, description: The first three numbers of all addresses }
    netmask: { type: Integer, default: 24 }
    failures: { type: Integer, default: 3, description: So often a service is started anew on its node }
    quorumLoss: { type: Enum, choices: [Stop, Freeze], default: Stop }
    spare: { type: List, default: [n3], description: Nodes that run the web server only if they must }
