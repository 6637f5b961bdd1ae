# Where your cluster has the image, with its version. Empty: gpupool, of the chart's own version.
image: ""
# More than one need settings.journal.url, and the files installation and admin.token.
replicas: 1
# The server's volume. Without a class it is of the cluster's default one.
storage: {class: "", size: 1Gi}
# What config.example.yaml names.
settings: {}
# Files that those name, by what they are called in /etc/gpupool.
files: {}
