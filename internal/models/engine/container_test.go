package engine

import (
	"os"
	"strings"
	"testing"

	"mvdan.cc/sh/v3/shell"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func shellWords(t *testing.T, line string) []string {
	words, err := shell.Fields(line, nil)
	unittest.Contains(t, line, err, "")
	return words
}

func TestEngineInContainer(t *testing.T) {
	for line, want := range map[string]string{
		"sudo docker container run -itd -v /srv:/m:ro vllm/vllm-openai --model=/m/a":                      "vllm /srv/a",
		"docker run -dp 80:80 --ipc host vllm/vllm-openai:v0.36.0 org/name":                               "vllm org/name",
		"docker run -v /a:/m -v /b:/m/b --entrypoint vllm image serve /m/b/c":                             "vllm /b/c",
		"docker run --mount type=bind,src=/a,dst=/m image python3 -m sglang.launch_server --model /m":     "sglang /a",
		"podman run -v ./a:/m -e LLAMA_ARG_MODEL=/m/x.gguf ghcr.io/ggml-org/llama.cpp:server":             "llama.cpp a/x.gguf",
		"docker run -e M=org/name --entrypoint bash image -c 'pip install x && exec vllm serve $M -tp 2'": "vllm org/name",
		"docker run image bash -c 'vllm serve m $OPTIONS'":                                                "command ",
		"docker run image bash -c 'vllm serve m | tee log'":                                               "command ",
		"docker run my/vllm /start.sh":                                                                    "command ",
		"docker run image pip install vllm ray":                                                           "command ",
		"docker run --name vllm whisper --model small":                                                    "command ",
		"docker compose up vllm":                                                                          "command ",
	} {
		command := shellWords(t, line)
		k, _ := Find(Detect(command))
		unittest.Equal(t, line, k.Name+" "+k.Options(command, nil).Source, want)
	}
	_, env := vLLM().Unwrap(shellWords(t, "docker run -v /hf:/root/.cache/huggingface vllm org/name"), nil)
	unittest.Equal(t, "cache", program.Getenv(env, "HF_HUB_CACHE"), "/hf/hub")
}

func TestPrepareContainer(t *testing.T) {
	for _, c := range []struct{ line, has, lacks string }{
		{
			"sudo docker run -dit --restart=always --name n --gpus all -p 80:80 -e CUDA_VISIBLE_DEVICES=3 vllm-openai org/m --port 80 --api-key own",
			`run --rm --label l|--gpus "device=GPU-1,GPU-2"|-p 127.0.0.1:$PORT:$PORT|-e VLLM_API_KEY|-v /d:/d:ro|:/root/.cache|--shm-size|` +
				"--tmpfs /.gpupool-worker/w|vllm-openai org/m --host 0.0.0.0 --port $PORT --middleware|--enable-sleep-mode",
			"sudo|-dit|restart|--name|80 |CUDA_VISIBLE|own|secret",
		},
		{
			"docker run --net=host --ipc=host --device nvidia.com/gpu=all -v /c:/root image sglang serve m --host 0.0.0.0",
			"--host 127.0.0.1|--config /d/key.yaml|--device nvidia.com/gpu=GPU-2", " -p |0.0.0.0|=all|--shm-size|gpupool-cache",
		},
		{"docker run image sh -c 'cd /x; llama-server -m m'", `image sh -c cd /x; exec env "$@" sh llama-server -m m --host|-e LLAMA_API_KEY`, "--gpus"},
		{"docker run -d --name n -p 9000:80 speech --port 80", "--name n|-p 127.0.0.1:$PORT:80|-e API_KEY|speech --port 80", " -d|9000"},
	} {
		command := shellWords(t, c.line)
		k, _ := Find(Detect(command))
		got, err := k.Prepare(Command{Args: command, Dir: "/d", Env: []string{"GPUPOOL_GPU_UUIDS=GPU-1,GPU-2", "GPUPOOL_WORKER=w"}}, Setup{Key: "secret", Label: "l"})
		unittest.Contains(t, "Prepare", err, "")
		line := strings.Join(got.Args, " ")
		for part := range strings.SplitSeq(c.has, "|") {
			unittest.Contains(t, "command", line, part)
		}
		if containsAny(line, strings.Split(c.lacks, "|")...) {
			t.Errorf("got %s, want none of %s", line, c.lacks)
		}
	}
}

func TestDockerRunIsUnderstood(t *testing.T) {
	for _, image := range []string{"vllm/vllm-openai", "other"} {
		run := vLLM().DockerRun(work.Container{Image: image, Volumes: []work.Volume{{Source: "/a", Target: "/m"}}}, "", nil, []string{"vllm", "serve", "/m"})
		unittest.Equal(t, image, Detect(run)+vLLM().Options(run, nil).Source, "vllm/a")
	}
}

// The client is a script that prints the messages of Docker 26. TestServerWithDocker has the real one.
func TestPreflightNamesTheFix(t *testing.T) {
	dir := t.TempDir()
	unittest.Contains(t, "client", os.WriteFile(dir+"/docker", []byte(`echo "$REPLY"`), 0o600), "")
	for reply, want := range map[string]string{
		"Cannot connect to the Docker daemon. Is the docker daemon running?": "systemctl enable --now docker",
		"permission denied while trying to connect":                          "--user root",
		"Error response from daemon: No such image":                          "docker pull image",
		"Runtimes: runc":        "nvidia-ctk",
		"[CUDA_VERSION=13.0.1]": "needs driver 580",
		"[CUDA_VERSION=13.0.1 VLLM_ENABLE_CUDA_COMPATIBILITY=1]": "",
		"[CUDA_VERSION=12.8.1]":                                  "",
	} {
		command := []string{"sh", dir + "/docker", "run", "--runtime=nvidia", "image"}
		unittest.Contains(t, reply, vLLM().Preflight(t.Context(), command, []string{"REPLY=" + reply}, "Kernel Module  550.54.15"), want)
	}
	unittest.Contains(t, "package", os.MkdirAll(dir+"/lib/python3.12/site-packages/nvidia_cuda_runtime-13.0.96.dist-info", 0o700), "")
	unittest.Contains(t, "program", os.Symlink("/bin/sh", dir+"/lib/python"), "")
	for driver, want := range map[string]string{"535.1": "needs driver 580", "580.1": "", "": ""} {
		unittest.Contains(t, driver, vLLM().Preflight(t.Context(), []string{dir + "/lib/python"}, nil, driver), want)
	}
}

func FuzzContainer(f *testing.F) {
	f.Add("run -dp 1:1 -e A=b -v /a:/b --entrypoint sh vllm -c vllm\tserve\tm")
	f.Add("run --mount src=/a,dst=/b --entrypoint vllm vllm serve --port 1")
	f.Fuzz(func(_ *testing.T, line string) {
		command := strings.Split("docker "+line, " ")
		Detect(command)
		for _, k := range kinds() {
			k.Options(command, nil)
			_, _ = k.Prepare(Command{Args: command}, Setup{})
		}
	})
}

func TestClientOfAContainer(t *testing.T) {
	for line, want := range map[string]string{"docker -H x container run image": "docker -H x", "sh -c 'cd /srv && podman compose up'": "podman"} {
		unittest.Equal(t, line, strings.Join(FindContainer(shellWords(t, line)).CLI, " "), want)
	}
	unittest.Equal(t, "variables", FindContainer(shellWords(t, "docker run -e A image")).env([]string{"A=1", "B=2"}), []string{"A=1"})
}

func TestContainerSeesOnlyItsGPUs(t *testing.T) {
	for _, c := range []struct{ options, gpus, wantEnd string }{
		{"--gpus all", "", "-e CUDA_VISIBLE_DEVICES="},
		{"--init", "", "--init"},
		{"--privileged", "GPU-1", "-e CUDA_VISIBLE_DEVICES=GPU-1 -e NVIDIA_VISIBLE_DEVICES=GPU-1"},
	} {
		got := FindContainer(shellWords(t, "docker run "+c.options+" image")).commonOptions(kindOf(t, "vllm"), []string{program.UUIDsVariable + "=" + c.gpus}, Setup{})
		if !strings.HasSuffix(strings.Join(got, " "), c.wantEnd) {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestOnlyOfficialImagesKeepTheirEntryPoint(t *testing.T) {
	run := func(kind, image, dir string, command ...string) string {
		return strings.Join(kindOf(t, kind).DockerRun(work.Container{Image: image}, dir, nil, command), " ")
	}
	unittest.Contains(t, "vLLM's", run("vllm", "vllm/vllm-openai", "", "vllm", "serve", "m"), "-e PORT vllm/vllm-openai m")
	unittest.Contains(t, "another", run("command", "own", "/app", "python", "app.py"), "--network host -w /app --entrypoint python own app.py")
}
