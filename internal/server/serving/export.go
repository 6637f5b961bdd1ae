package serving

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

const secretName = `\w*(?:TOKEN|API_?KEYS?|_KEYS?|SECRET\w*|PASSW\w*|_PASS|CREDENTIAL\w*|_AUTH)\d*` //nolint:gosec // It matches names.

var (
	// secretEntry matches a variable that probably holds a secret. A path or a switch does not.
	secretEntry = lazyregexp.New(`(?i)^` + secretName + `=[^/].|://[^/]*@`)
	// secretInCommand matches a secret in words that are joined by zero bytes, after what must stay.
	secretInCommand = lazyregexp.New(`((?:\b` + secretName + `=|(?:--api[-_]key|--hf[-_]token|--token|--password|-hft)[= \x00])["']?)[^-/$\s\x00"'][^\s\x00"';]+` +
		`|(://)[^/\s\x00]*(@)`)
)

// Export returns the models as a configuration file would define them, without the changes that have failed.
func (s *Serving) Export(ctx context.Context) apitype.ModelExport {
	s.storeOutcomes()
	out := apitype.ModelExport{Models: []apitype.ModelSpec{}}
	for _, stored := range s.listed().models {
		def := stored.At(stored.History.Base())
		warn := func(format string, args ...any) {
			out.Warnings = append(out.Warnings, "model "+def.Name+": "+fmt.Sprintf(format, args...))
		}
		spec := def.Said()
		spec.SourcePath = ""
		if from := def.HubSource(); from.ID != "" { // Its branch may have moved since.
			spec.Source = from.String()
		}
		if def.User != nil && def.HasEngines() { // It may run as the user who added it.
			spec.User = cmp.Or(spec.User, def.User.Name)
		}
		if def.Texts != nil {
			now, _ := restamp(ctx, def.Captured, stampTimeout)
			for _, path := range def.EditedTexts(now) {
				warn("it runs an earlier text of %s, and a server that loads this will run the present one", path)
			}
		}
		withholdSecrets(&spec, warn)
		out.Models = append(out.Models, spec)
	}
	return out
}

// withholdSecrets turns the variables that look like secrets into references to secrets, and blanks those in commands.
func withholdSecrets(spec *apitype.ModelSpec, warn func(string, ...any)) {
	env := spec.Env
	spec.Env = nil
	for _, entry := range env {
		if name, _, _ := strings.Cut(entry, "="); secretEntry().MatchString(entry) {
			spec.Secrets = append(slices.Clip(spec.Secrets), name)
			warn("the value of %s is left out: gpupool secrets set %[1]s --tenant %s", name, WorkerTenant)
		} else {
			spec.Env = append(spec.Env, entry)
		}
	}
	for _, command := range []*[]string{&spec.Command, &spec.StopCommand} {
		if text := strings.Join(*command, "\x00"); secretInCommand().MatchString(text) {
			*command = strings.Split(secretInCommand().ReplaceAllString(text, "${1}${2}WITHHELD${3}"), "\x00")
			warn("a secret in its command was replaced by WITHHELD")
		}
	}
	spec.Command = append([]string{}, spec.Command...) // It is never null in JSON.
}
