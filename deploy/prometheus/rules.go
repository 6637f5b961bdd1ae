// Package prometheus embeds the recording and alerting rules. gpupool config --rules prints them.
package prometheus

import _ "embed"

// Rules is the content of gpupool.rules.yml.
//
//go:embed gpupool.rules.yml
var Rules string
