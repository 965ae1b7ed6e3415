# Adds the sidecar to the Deployments of the kustomization that lists it under `components`.
# List ../dhp-attach after it, or a re-run repeats the agent's work.
# ../example shows the ConfigMap and the Secret that it needs, and docs/kubernetes.md explains them.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  - path: sidecar.yaml
    target:
      kind: Deployment
      labelSelector: dhp-sidecar!=disabled

# The ConfigMap dhp-sidecar overrides these.
configMapGenerator:
  - name: dhp-sidecar-defaults
    literals:
      - DHP_SIDECAR_AGENT=http://127.0.0.1:9000
      - DHP_SIDECAR_HOST=0.0.0.0
      - DHP_SIDECAR_SECRET_KEY_FILE=/etc/dhp-sidecar/keys/secret-key
      - DHP_SIDECAR_OPERATOR_TOKEN_FILE=/etc/dhp-sidecar/keys/operator-token
      # The agent's image is pulled only after the sidecar has started.
      - DHP_SIDECAR_AGENT__START_TIMEOUT_S=3600
      # The agent may exit before the sidecar's preStop hook has ordered the drain.
      - DHP_SIDECAR_AGENT__EXIT_WAIT_S=3
      # With the hook's 5 s, this fits into the default grace period of 30 s.
      - DHP_SIDECAR_DRAIN_S=20
