# Runs `chancery kubernetes admit` inside Kubernetes, to keep the nodes in step with the pods automatically.
# See docs/operations/kubernetes-and-compose.md for the risks.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - admit.yaml
