apiVersion: apps/v1
kind: Deployment
metadata:
  name: any  # the patch's target selects the Deployments
spec:
  template:
    spec:
      enableServiceLinks: false  # a Service named dhp-sidecar would set DHP_SIDECAR_* variables
      initContainers:
        - name: dhp-sidecar
          image: dhp-sidecar:0.7.0
          restartPolicy: Always
          command: [dhp-sidecar, run]
          envFrom:
            - configMapRef: {name: dhp-sidecar-defaults}
            - configMapRef: {name: dhp-sidecar}
          env:
            - name: DHP_SIDECAR_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: DHP_SIDECAR_STORE
              valueFrom: {secretKeyRef: {name: dhp-sidecar, key: postgres-url}}
          ports:
            - {name: dhp-a2a, containerPort: 8470}
            - {name: dhp-control, containerPort: 8472}
            - {name: dhp-grpc, containerPort: 8474}
          # The agent starts only after this probe has passed, so it must not wait for the agent.
          startupProbe:
            httpGet: {path: /healthz, port: 8472, httpHeaders: [{name: Host, value: localhost}]}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: 8472, httpHeaders: [{name: Host, value: localhost}]}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: 8472, httpHeaders: [{name: Host, value: localhost}]}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command: [dhp-sidecar, drain, --linger, "5"]
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: dhp-data, mountPath: /var/lib/dhp-sidecar}
            - {name: dhp-tmp, mountPath: /tmp}
            - {name: dhp-keys, mountPath: /etc/dhp-sidecar/keys, readOnly: true}
      volumes:
        - {name: dhp-data, emptyDir: {}}
        - {name: dhp-tmp, emptyDir: {}}
        - {name: dhp-keys, secret: {secretName: dhp-sidecar}}
