apiVersion: apps/v1
kind: Deployment
metadata:
  name: any  # the patch's target selects the Deployments
spec:
  template:
    spec:
      initContainers:
        - name: dhp-sidecar
          env:
            - {name: DHP_SIDECAR_ATTACH, value: /dhp}
          volumeMounts:
            - {name: dhp-attach, mountPath: /dhp}
      volumes:
        - {name: dhp-attach, emptyDir: {}}
