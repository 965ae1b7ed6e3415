# Attaches each Deployment's first container to its sidecar, which then records the agent's work.
# List it after the component dhp-sidecar. See docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

resources:
  - agent.yaml

patches:
  - path: sidecar.yaml
    target:
      kind: Deployment
      labelSelector: dhp-sidecar!=disabled

# A patch would need the container's name, and would replace its own LD_PRELOAD.
replacements:
  - source: {kind: DhpAttachment, fieldPath: library}
    targets:
      - select: {kind: Deployment, labelSelector: dhp-sidecar!=disabled}
        fieldPaths: ["spec.template.spec.containers.0.env.[name=LD_PRELOAD].value"]
        options: {create: true, delimiter: ":", index: -1}
  - source: {kind: DhpAttachment, fieldPath: mount}
    targets:
      - select: {kind: Deployment, labelSelector: dhp-sidecar!=disabled}
        fieldPaths: ["spec.template.spec.containers.0.volumeMounts.[name=dhp-attach]"]
        options: {create: true}
