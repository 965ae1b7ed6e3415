# An agent as it was deployed before it had a sidecar.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: writer
spec:
  replicas: 2
  selector:
    matchLabels: {app: writer}
  template:
    metadata:
      labels: {app: writer}
    spec:
      containers:
        - name: writer
          image: dhp-sidecar:0.7.0  # it also contains this example agent
          command: [python, -m, sidecar.tools.demo.slow_writer, --pace, "0.2", --port, "9000"]
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
---
apiVersion: v1
kind: Service
metadata:
  name: writer
spec:
  selector: {app: writer}
  ports:
    - {port: 80, targetPort: 9000}
