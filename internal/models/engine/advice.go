package engine

import (
	"fmt"
	"strings"
)

// The release of vLLM that make test-cuda runs, and that the README installs.
const (
	testedVLLM  = "0.36.0"
	installVLLM = "pip install vllm==" + testedVLLM
)

// Advice returns the lines to show to someone who adds a model that Preflight has accepted: what its engine loses by
// being old, and what it may lack to start. It runs nothing, and is silent about an engine in an image or behind a launcher.
func Advice(command, env []string) (lines []string) {
	_, command = ScriptCall(command)
	k, _ := Find(Detect(command)) // Cannot fail.
	if !k.Python {
		return nil
	}
	in := findInstallation(command, env)
	if gap := k.findToolchainGap(in, env); len(gap.missing) > 0 {
		lines = append(lines, "warning: its engine may lack "+gap.String())
	}
	switch version := in.version(k.Name); {
	case version == "" || strings.Contains(version, ".dev"): // A build from source may be numbered 0.1.dev1, whatever its age.
	case k.Name == "vllm" && !versionAtLeast(version, 0, 36):
		lines = append(lines, "note: "+oldVLLMNote(version, in.pythonOf(k.Name)))
	case k.Name == "sglang" && !versionAtLeast(version, 1, 0):
		lines = append(lines, "note: SGLang "+version+" works, but it cannot pause an answer while another model has its turn. "+
			"To get a current one: pip install 'sglang>=1.0'")
	}
	return lines
}

func oldVLLMNote(version, python string) string {
	loses := "it sleeps more slowly, cannot rest on disk, and loses its prefix cache at each sleep"
	if !versionAtLeast(version, 0, 32) {
		loses += ". Before 0.32, it also cannot pause an answer while another model has its turn"
	}
	upgrade := "To get that one: " + installVLLM
	if !versionAtLeast(python, 3, 11) {
		upgrade = "That one needs Python 3.11 or later, and this is " + python + ". To get both: pip install uv && " +
			"uv venv --python 3.12 --seed ~/vllm-new && . ~/vllm-new/bin/activate && " + installVLLM
	}
	return fmt.Sprintf("vLLM %s works, but %s. The tested release is %s. %s", version, loses, testedVLLM, upgrade)
}
