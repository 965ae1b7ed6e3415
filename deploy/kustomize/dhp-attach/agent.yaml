# The values that kustomization.yaml adds to the agent's container. This object is not part of the output.
apiVersion: dhp-sidecar/v1
kind: DhpAttachment
metadata:
  name: dhp-attach
  annotations: {config.kubernetes.io/local-config: "true"}
library: /dhp/attach.so
mount: {name: dhp-attach, mountPath: /dhp, readOnly: true}
