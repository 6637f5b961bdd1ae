package doctor

import (
	"fmt"
	"runtime"
	"strings"

	"github.com/gpupool/gpupool/internal/cli/format"
)

// Export returns the report for gpupool's maintainers. The NVML mock can load it as a machine, for which
// all lines that begin with # are comments. Of most checks it has only the levels, because their texts
// name paths, users and processes.
func (r Report) Export(version string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "# Hardware report of gpupool %s on %s/%s.\n", format.Printable(version), runtime.GOOS, runtime.GOARCH)
	b.WriteString("# It contains no host names, user names, paths, processes, serial numbers or UUIDs.\n")
	b.WriteString("# To replay it, set MOCK_NVML_CONFIG to this file (testdata/nvml/README.md).\n#\n")
	fmt.Fprintf(&b, "# %s\n", r.Summary())
	for _, x := range r.Results {
		fmt.Fprintf(&b, "#   %-4s  %s\n", x.Level, x.Check)
		if x.Public {
			fmt.Fprintf(&b, "#         %s\n", withoutPaths(format.Printable(x.Text)))
		}
	}
	for _, g := range r.GPUs {
		fmt.Fprintf(&b, "#\n# GPU %d: %s, %d MiB, MIG %s\n", g.Index, format.Printable(g.Name), g.MemoryMiB, g.MIG)
		can := g.Capabilities
		for _, c := range []struct{ name, whyNot string }{
			{"whole", can.NoWhole}, {"multi-gpu", can.NoMultiGPU}, {"mig-change", can.NoMIGChange}, {"mps", can.NoMPS}, {"checkpoint", can.NoCheckpoint},
			{"memory", can.NoMemoryQuery}, {"processes", can.NoProcessQuery}, {"utilization", can.NoUtilization}, {"nvlink", can.NoNVLink},
		} {
			switch {
			case r.mockConfig == "" || g.Problem != "" || c.name == "mig-change" && g.MIG == "none":
			case c.whyNot == "":
				fmt.Fprintf(&b, "#   %s: yes\n", c.name)
			default:
				fmt.Fprintf(&b, "#   %s: no: %s\n", c.name, withoutPaths(format.Printable(c.whyNot)))
			}
		}
	}
	if r.mockConfig == "" {
		return b.String() + "\n# NVML reported no GPU.\nfail nvmlInit DRIVER_NOT_LOADED\n"
	}
	return b.String() + "\n" + r.mockConfig
}

// withoutPaths masks the file names in an error message.
func withoutPaths(text string) string {
	words := strings.Fields(text)
	for i, word := range words {
		if strings.Contains(word, "/") && word != "mig/config" {
			words[i] = "PATH"
		}
	}
	return strings.Join(words, " ")
}
