package resolve

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// Running engines have this digest. If it changed, an upgrade of the server would replace them all.
func TestLaunchIDIsStable(t *testing.T) {
	id := launchID(protocol.Engine{Command: []string{"serve", "m"}}, Class{Request: work.Request{GPUs: 1}}, "")
	unittest.Equal(t, "digest", id, "69161a6d0a1081ff")
}

func TestSecretsAndUserChangeTheLaunch(t *testing.T) {
	id := func(e protocol.Engine) string { return launchID(e, Class{}, "") }
	if own := id(protocol.Engine{}); own == id(protocol.Engine{Secrets: []string{"S"}}) || own == id(protocol.Engine{RunAs: &people.Account{}}) {
		t.Error("other secrets or another user would not replace running engines")
	}
}

func TestFixedNames(t *testing.T) {
	for line, want := range map[string]bool{
		"serve;": false, "serve;kill $PID": false, "serve;systemctl stop llm": true,
		"docker run --name llm image;": true, "docker run --name=llm-$PORT image;docker stop llm-$PORT": false, "serve --name llm;": false,
	} {
		command, stop, _ := strings.Cut(line, ";")
		m := Model{StopCommand: strings.Fields(stop), Launching: Launching{Command: strings.Fields(command)}}
		unittest.Equal(t, line, m.hasFixedName(), want)
	}
}
