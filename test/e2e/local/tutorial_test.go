package local

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestTutorial runs the commands of docs/tutorial.md, on a server with its configuration and its GPUs.
func TestTutorial(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	hosttest.RequirePrograms(t, "curl")
	engine, weights := hosttest.LanguageModel(t)
	page, err := os.ReadFile("../../../docs/tutorial.md")
	harness.Must(t, err)
	server := regexp.MustCompile("(?s)```yaml\n(.*?)```.*gpupool serve --fake (\\S+) --config (\\S+)").FindStringSubmatch(string(page))
	if server == nil {
		t.Fatal("the tutorial starts no server")
	}
	home := t.TempDir()
	config := filepath.Join(home, server[3])
	harness.Must(t, os.WriteFile(config, []byte(server[1]), 0o600))
	// This is the script of scripts/setup.sh models, with the tests' model in place of a download.
	script := fmt.Appendf(nil, "#!/usr/bin/env bash\nexec %q -m %q -c 2048 --port \"$1\"\n", engine, weights)
	harness.Must(t, os.MkdirAll(filepath.Join(home, "bin", "demo"), 0o755))
	harness.Must(t, os.WriteFile(filepath.Join(home, "bin", "demo", "serve"), script, 0o755))
	for _, command := range harness.Serve(t, server[2], "--config", config).FollowGuide("docs/tutorial.md", home) {
		t.Errorf("failed: %s", command)
	}
}
