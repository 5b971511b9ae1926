apiVersion: hafen/v1alpha1
kind: Node
metadata: { name: n3 }
# It alone votes: an emulated host stands still for longer than a leader may.
spec: { addresses: [10.79.7.254], role: Witness }
