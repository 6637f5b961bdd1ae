// Package kubernetes embeds gpupool's manifests (docs/kubernetes.md). Tests, benchmarks and doctor thus use the
// same files that users apply.
package kubernetes

import "embed"

// Objects holds the manifests by file name.
//
//go:embed rights.yaml gate.yaml policy.yaml server.yaml visitors.yaml
var Objects embed.FS
