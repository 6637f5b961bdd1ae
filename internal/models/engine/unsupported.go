package engine

import (
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// ComposeAdvice is the answer to a Compose file.
const ComposeAdvice = "Compose files are not supported: give the service's docker run line, as in " +
	"gpupool models add NAME -- docker run --gpus all -v /models:/models IMAGE ARG..."

var composeCall = lazyregexp.New(`\b(docker|podman|nerdctl)[ -]compose\b`)

// Unsupported returns warnings for a command of kind "command" that is known to work badly.
func Unsupported(command []string, dir string) (warnings []string) {
	line := strings.ToLower(strings.Join(command, " ") + " " + dir)
	if composeCall().MatchString(line) {
		warnings = append(warnings, "its container will count as another program, and may use any GPU. "+ComposeAdvice)
	}
	if strings.Contains(line, "comfy") {
		warnings = append(warnings, "ComfyUI is not supported: WebSockets are not passed on, and a swap ends its running job. "+
			"Run it by itself, and models use the memory that it leaves")
	}
	return warnings
}
