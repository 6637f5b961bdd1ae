package resolve

import (
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// These types answer Resolve from values, for callers that have no disks or pool to ask.

// KnownFiles is the Facts of a model that nobody has used yet, and whose files are described already.
type KnownFiles modelfile.Info

// Files implements Facts.
func (f KnownFiles) Files(FileQuery) Files { return Files{Info: modelfile.Info(f)} }

// Texts implements Facts.
func (KnownFiles) Texts(catalog.Captured) []engine.Text { return nil }

// HasSecrets implements Facts.
func (KnownFiles) HasSecrets([]string) bool { return true }

// PastRequests implements Facts.
func (KnownFiles) PastRequests(string) int64 { return 0 }

// KnownGPUs is the Hardware of a pool whose hosts are not known. Each of its kinds of GPUs suits every request.
type KnownGPUs []gpu.Model

// Kinds implements Hardware.
func (g KnownGPUs) Kinds(string) (keys []string) {
	for _, m := range g {
		keys = append(keys, m.Key)
	}
	return keys
}

// GPUModels implements Hardware.
func (g KnownGPUs) GPUModels(Class) []gpu.Model { return g }

// LargestHost implements Hardware.
func (KnownGPUs) LargestHost(Class) sizing.Host { return sizing.Host{} }

// HostsFor implements Hardware.
func (KnownGPUs) HostsFor(Class) []string { return nil }
