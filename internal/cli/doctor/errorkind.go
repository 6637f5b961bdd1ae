package doctor

import (
	"regexp"
	"slices"
	"strings"
)

// An error of an engine or an installer may quote paths, prompts and the name of a private model. So an exported report
// never has its text, only those parts of it that are on the lists below.

// quotedErrors are the parts of an error that may be quoted: standard exceptions, CUDA's own messages, and statuses.
const quotedErrors = `\b(?:Runtime|Value|Type|Key|Index|Attribute|Assertion|Import|ModuleNotFound|NotImplemented|Memory|OutOfMemory|OS|` +
	`FileNotFound|Permission|Timeout|Connection|CalledProcess|Accelerator|EngineDead|Compilation|Inductor|Validation)Error\b|\bOutOfResources\b|` +
	`(?i:CUDA error \d{1,3}\b|CUDA error|NCCL error|no kernel image is available|illegal memory access|illegal instruction|invalid argument|` +
	`invalid device ordinal|device-side assert|operation not (?:supported|permitted)|driver version is insufficient|` +
	`unspecified launch failure|uncorrectable ECC error|busy or unavailable|out of memory|no space left on device|` +
	`permission denied|address already in use|connection refused|segmentation fault|undefined symbol|` +
	`cannot open shared object file|compute capability|no matching distribution)|` +
	`\b(?:exit (?:status|code)|returned status|answered|signal) \d{1,3}\b|signal: (?:killed|aborted|terminated|bus error)`

// describedErrors are gpupool's and other programs' words for a failure, each with what to say instead.
var describedErrors = []struct{ pattern, kind string }{
	{`answers differently`, "a wrong answer after the wake"},
	{`did not wake`, "the engine did not wake"},
	{`cannot sleep|awake instead of asleep`, "the engine did not sleep"},
	{`only without the options for sleeping`, "the engine starts only without sleep mode"},
	{`reports that it sleeps, but holds`, "the sleep freed no GPU memory"},
	{`went wrong at a pause`, "answers were damaged by the pause, unlike a control without one"},
	{`failed twice with requests in flight`, "the engine failed with requests in flight"},
	{`nvcc|CUDA toolkit`, "no usable CUDA toolkit"},
	{`C compiler|Python\.h`, "no C compiler or Python headers"},
	{`needs driver \d+`, "the driver is too old"},
	{`KV cache`, "a problem with the KV cache's size"},
	{`host memory`, "too little host memory"},
	{`(?i)certificate.verify|x509:`, "an untrusted TLS certificate"},
	{`(?i)cannot be reached|name resolution|no such host|network is unreachable|NewConnectionError`, "no network"},
	{`(?i)deadline exceeded|timed out|made no progress|was not \w+ after`, "a timeout"},
	{`(?i)engine exited|exited with`, "the process exited"},
}

// ErrorKind describes an error in words that reveal nothing about the machine, its users or their models.
func ErrorKind(text string) string {
	var kinds []string
	for _, e := range describedErrors {
		if regexp.MustCompile(e.pattern).MatchString(text) {
			kinds = append(kinds, e.kind)
		}
	}
	const maxQuotes = 8
	for _, quote := range regexp.MustCompile(quotedErrors).FindAllString(text, maxQuotes) {
		if !slices.Contains(kinds, quote) {
			kinds = append(kinds, quote)
		}
	}
	if kinds == nil {
		return "an error of an unknown kind"
	}
	return strings.Join(kinds, ", ")
}
