package doctor

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"

	"github.com/gpupool/gpupool/internal/cli/format"
)

// Export returns a hardware report to attach to a bug report. The text is also a valid configuration of the NVML mock,
// which treats lines that begin with # as comments. For most checks it includes only the level, because their messages
// contain paths, user names and processes.
func (r Report) Export(version string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "# Hardware report of gpupool %s on %s/%s.\n", format.Printable(version), runtime.GOOS, runtime.GOARCH)
	b.WriteString("# It contains no host names, user names, paths, processes, serial numbers or UUIDs.\n")
	b.WriteString("# To replay it, set MOCK_NVML_CONFIG to this file (testdata/nvml/README.md).\n#\n")
	fmt.Fprintf(&b, "# %s\n", r.Summary())
	for _, x := range r.Results {
		fmt.Fprintf(&b, "#   %-4s  %s\n", x.Level, x.Check)
		if x.SafeToExport {
			x.ExportedText = x.Text
		}
		if x.ExportedText != "" {
			fmt.Fprintf(&b, "#         %s\n", withoutPaths(format.Printable(x.ExportedText)))
		}
	}
	if r.RAMMiB > 0 {
		fmt.Fprintf(&b, "#\n# RAM: %d MiB, of which gpupool may use %d MiB now; %s\n", r.RAMMiB, r.FreeRAMMiB, plural(runtime.GOMAXPROCS(0), "CPU"))
	}
	r.writeFigures(&b, "# ")
	for _, g := range r.GPUs {
		fmt.Fprintf(&b, "#\n# GPU %d: %s, %d MiB, MIG %s\n", g.Index, format.Printable(g.Name), g.MemoryMiB, g.MIG)
		caps := g.Capabilities
		for _, c := range []struct{ name, unsupportedReason string }{
			{"whole", caps.NoWholeReason},
			{"multi-gpu", caps.NoMultiGPUReason},
			{"mig-change", caps.NoMIGChangeReason},
			{"mps", caps.NoMPSReason},
			{"checkpoint", caps.NoCheckpointReason},
			{"memory", caps.NoMemoryQueryReason},
			{"processes", caps.NoProcessQueryReason},
			{"utilization", caps.NoUtilizationReason},
			{"nvlink", caps.NoNVLinkReason},
		} {
			switch {
			case r.MockConfig == "" || g.Problem != "" || (c.name == "mig-change" && g.MIG == "none"):
				// Print nothing: NVML or the GPU did not respond, or the capability does not apply.
			case c.unsupportedReason == "":
				fmt.Fprintf(&b, "#   %s: yes\n", c.name)
			default:
				fmt.Fprintf(&b, "#   %s: no: %s\n", c.name, withoutPaths(format.Printable(c.unsupportedReason)))
			}
		}
	}
	if r.MockConfig == "" {
		return b.String() + "\n# NVML reported no GPU.\nfail nvmlInit DRIVER_NOT_LOADED\n"
	}
	return b.String() + "\n" + r.MockConfig
}

// withoutPaths masks the file names in an error message.
func withoutPaths(text string) string {
	speed := regexp.MustCompile(`^[0-9.]*([KMG]i?B|tokens)/s[).,;]*$`)
	words := strings.Fields(text)
	for i, word := range words {
		if strings.Contains(word, "/") && !speed.MatchString(word) && word != "mig/config" { // That is the name of an NVIDIA capability.
			words[i] = "PATH"
		}
	}
	return strings.Join(words, " ")
}
