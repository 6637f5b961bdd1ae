package models

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// passShellEnv passes this shell's toolchain and Hugging Face variables to an engine that runs on this machine.
func passShellEnv(notes io.Writer, host apitype.ModelHost, s *apitype.ModelSpec) {
	if !s.HasEngines() || s.Image != "" {
		return
	}
	name := func(entry string) string {
		variable, _, _ := strings.Cut(entry, "=")
		return variable
	}
	given := func(variable string) bool {
		return slices.ContainsFunc(slices.Concat(s.Env, s.Secrets), func(entry string) bool { return name(entry) == variable })
	}
	// A path with /snapshots/ is a model that has been downloaded already, and needs no token.
	if os.Getenv("HF_TOKEN") != "" &&
		!given("HF_TOKEN") &&
		!slices.ContainsFunc(append([]string{s.SourcePath}, s.Command...), func(word string) bool { return strings.Contains(word, "/snapshots/") }) {
		fmt.Fprintln(notes, "note: your HF_TOKEN is not passed on. "+
			"If the engine needs it: gpupool secrets set HF_TOKEN --tenant models, and add --secret HF_TOKEN")
	}
	variables := slices.DeleteFunc(engine.ShellEnv(os.Environ()), func(entry string) bool {
		return given(name(entry)) || slices.Contains(host.Env, entry)
	})
	names := format.List(variables, ", ", name)
	switch {
	case len(variables) == 0:
	case isThisHost(host):
		s.Env = append(variables, s.Env...)
		fmt.Fprintln(notes, "note: its engine gets your", names)
	case names != "PATH": // PATH alone is not worth a note.
		fmt.Fprintf(notes, "note: its engine runs elsewhere, and does not get your %s: pass on what it needs with -e\n", names)
	}
}
