# Needs the Secret dhp-sidecar: see docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - agent.yaml

components:
  - ../dhp-sidecar
  - ../dhp-attach

images:
  - {name: dhp-sidecar, newName: registry.example/dhp-sidecar}

configMapGenerator:
  - name: dhp-sidecar
    literals:
      - DHP_SIDECAR_AGENT=http://127.0.0.1:9000
      - DHP_SIDECAR_PUBLIC_URL=http://writer
      # In an upgrade, add this one last, or running tasks wait for a review. See docs/reference/upgrades.md.
      - DHP_SIDECAR_UNRECORDED=review
      # Omit these two if the agent authenticates its callers.
      - DHP_SIDECAR_AUTH__MODE=token
      - DHP_SIDECAR_AUTH__TOKEN_FILE=/etc/dhp-sidecar/keys/callers

# Clients now reach the sidecar.
patches:
  - target: {kind: Service, name: writer}
    patch: |-
      - {op: replace, path: /spec/ports/0/targetPort, value: 8470}
