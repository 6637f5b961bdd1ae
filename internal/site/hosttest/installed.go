package hosttest

import (
	"os"
	"path/filepath"
	"testing"
)

// requireInstalled returns a directory in bin that a setup script fills, and skips the test unless it has the
// file that marks a complete installation.
func requireInstalled(t testing.TB, name, marker, reason string) string {
	t.Helper()
	dir := filepath.Join(RepoRoot(t), "bin", name)
	if _, err := os.Stat(filepath.Join(dir, marker)); err != nil {
		Skip(t, reason)
	}
	return dir
}

// Ray returns the bin directory of a Python environment with Ray.
func Ray(t testing.TB) string {
	t.Helper()
	return requireInstalled(t, "ray/bin", "ray", "Ray is not installed (scripts/setup.sh tests)")
}

// Helm returns the path of helm.
func Helm(t testing.TB) string {
	t.Helper()
	return requireInstalled(t, "helm", "version", "Helm is not installed (scripts/setup.sh tests, with micromamba)") + "/bin/helm"
}

// LanguageModel returns the paths of a real llama-server and a small GGUF model.
func LanguageModel(t testing.TB) (server, model string) {
	t.Helper()
	dir := requireInstalled(t, "llamacpp", "version", "llama.cpp and a small model are not installed (scripts/setup.sh tests)")
	return filepath.Join(dir, "llama-server"), filepath.Join(dir, "small.gguf")
}

// CutModel is LanguageModel with two of the model's thirty layers. It reads prompts 20 times as fast and generates 6 times
// as fast, but its text is nonsense. It suits the tests of slots, caches and restarts.
func CutModel(t testing.TB) (server, model string) {
	t.Helper()
	server, model = LanguageModel(t)
	return server, filepath.Join(filepath.Dir(model), "cut.gguf")
}

// OpenAI returns commands that exercise an endpoint with OpenAI's Python and JavaScript clients.
func OpenAI(t testing.TB) (python, node []string) {
	t.Helper()
	RequirePrograms(t, "node")
	dir := requireInstalled(t, "openai", "version", "OpenAI's clients are not installed (scripts/setup.sh tests)")
	testdataDir := filepath.Join(RepoRoot(t), "testdata", "openai")
	return []string{filepath.Join(dir, "python", "bin", "python"), filepath.Join(testdataDir, "client.py")},
		[]string{
			"env",
			"OPENAI_CLIENT=" + filepath.Join(dir, "node_modules", "openai", "index.mjs"),
			"node",
			filepath.Join(testdataDir, "client.mjs"),
		}
}

// SDKPython returns a Python that has Anthropic's SDK and LiteLLM.
func SDKPython(t testing.TB) string {
	t.Helper()
	return requireInstalled(t, "sdks", "version", "Anthropic's SDK and LiteLLM are not installed (scripts/setup-sdks.sh)") + "/bin/python"
}

// Jupyter returns the directory of the programs of JupyterLab and JupyterHub, and of their Python.
func Jupyter(t testing.TB) string {
	t.Helper()
	return requireInstalled(t, "jupyter", "version", "JupyterLab and JupyterHub are not installed (scripts/setup-notebook.sh)") + "/bin"
}

// Lightning returns the command of a real PyTorch Lightning training on a CPU. Its tests run only
// under make test-lightning, which installs it.
func Lightning(t testing.TB) []string {
	t.Helper()
	RequireMakeTarget(t, "test-lightning")
	return []string{Torch(t), filepath.Join(RepoRoot(t), "testdata", "lightning", "train.py")}
}

// Torch returns a Python that has PyTorch, with torchrun beside it.
func Torch(t testing.TB) string {
	t.Helper()
	return requireInstalled(t, "lightning", "version", "PyTorch Lightning is not installed (scripts/setup.sh lightning)") + "/bin/python"
}

// Slurm returns the directory where Debian's Slurm packages are unpacked. Running them takes root and
// namespaces.
func Slurm(t testing.TB) string {
	t.Helper()
	RequireRoot(t, "run Slurm")
	RequirePrograms(t, "unshare", "ip")
	RequireNetNamespaces(t)
	return requireInstalled(t, "slurm", "version", "Slurm is not unpacked (scripts/setup-slurm.sh)")
}

// SlurmTools returns the bin directory of a Python environment with submitit, Hydra and Snakemake.
func SlurmTools(t testing.TB) string {
	t.Helper()
	return requireInstalled(t, "slurm-tools", "version",
		"submitit, Hydra and Snakemake are not installed (scripts/setup-slurm.sh)") + "/bin"
}

// SlurmGPUStat returns the directory of a Python environment with slurm_gpustat.
func SlurmGPUStat(t testing.TB) string {
	t.Helper()
	return requireInstalled(t, "slurm-gpustat", "version", "slurm_gpustat is not installed (scripts/setup-slurm.sh)")
}

// CUDA returns the directory that has NVIDIA's cuda_nvcc (ptxas) and cuda_runtime (cuda.h).
func CUDA(t testing.TB) string {
	t.Helper()
	return requireInstalled(t, "cuda", "version", "NVIDIA's ptxas and cuda.h are not installed (scripts/setup-nvidia.sh)") + "/nvidia"
}
