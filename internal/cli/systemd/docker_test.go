package systemd_test

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// dockerHelpers are shell functions for the scripts of this file.
const dockerHelpers = helpers + `ask() { for model; do curl -sS 127.0.0.1:8470/v1/completions -H "Authorization: Bearer $(cat /var/lib/gpupool/admin.token)" \
	-H 'Content-Type: application/json' -d '{"model": "'$model'", "prompt": "hi", "max_tokens": 1}' >answer
	grep -q "$model#0" answer || { cat answer; gpupool models logs $model | tail -n 20; return 1; }; done; }
count() { grep -c '"kind":"'$1'"' /opt/gpu/events || true; }
ours() { docker ps -aq --filter label=gpupool.engine; }
clean() { await '[ -z "$(ours)" ]'; gpupool gpus; echo cordons: $(gpupool gpus | grep -c cordoned) bystanders: $(docker ps -q --filter name=chat | wc -l); }
`

// TestServerWithDocker runs engines under Debian's dockerd. The GPU is the NVML mock, the engine is the vLLM stand-in,
// and NVIDIA's hook is a script that only logs which GPUs Docker asks it for.
func TestServerWithDocker(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-server")
	for suite := range strings.FieldsSeq(cmp.Or(os.Getenv("GPUPOOL_VM_SUITES"), "bookworm trixie")) {
		t.Run(suite, func(t *testing.T) {
			t.Parallel()
			m := newVM(t, suite, 1) // With two, Docker's threads spin while they wait for the other emulated CPU.
			m.installOnMockGPU()
			m.setUpDocker()
			m.testSharedGPU()
			m.testNoContainerIsLeft()
			m.testNoContainerAfterReboots()
		})
	}
}

// installOnMockGPU installs the package without podman, and five models of which an H100 holds two.
func (m *vm) installOnMockGPU() {
	dir := m.TempDir()
	m.onHost("cp", "-aL", m.image+"/../current.deb", dir)
	m.onHost("cp", "-a", hosttest.BuildMock(m.T, "nvml")+"/.", dir+"/mock")
	m.onHost("../../../testdata/vllm/build.sh", dir+"/mock")
	for i, name := range []string{"a", "b", "c", "d", "native"} {
		spec := modelfiletest.Qwen14B()
		spec.Layers, spec.Context = int64(34+i), 4096
		modelfiletest.Write(m.T, fmt.Sprint(dir, "/models/", name), spec)
	}
	m.run("root", "loginctl enable-linger root; tar -C /opt -x; chmod -R a+rX /opt", m.onHost("tar", "-cS", "-C", dir, ".")...)
	m.expect("root", `rm /usr/bin/podman; mkdir -p /opt/gpu /etc/gpupool /etc/systemd/system/gpupool.service.d
		echo 'gpu 1 H100-80GB' >/opt/gpu/config
		echo '{allocation: {timeout: 5m}, process: {fence: false}, prewarm_models: false}' >/etc/gpupool/config.yaml
		printf '[Service]\nWatchdogSec=10min\nEnvironment=%s\n' 'LD_LIBRARY_PATH=/opt/gpu:/opt/mock GPUPOOL_NVIDIA_ROOT=/opt/mock/root GPUPOOL_MODELS_HOST_MEMORY=900GiB' \
			>/etc/systemd/system/gpupool.service.d/mock.conf
		dpkg -i /opt/current.deb >/dev/null; gpupool service install >/dev/null; gpupool gpus`, "H100")
}

// setUpDocker follows the advice of models add, step by step.
func (m *vm) setUpDocker() {
	// models add skips its checks if Docker's client is slow, as it can be on an emulated CPU.
	awaitAdvice := func(flags, advice string) {
		m.until("root", "gpupool models add x /opt/models/a --image vllm/vllm-openai "+flags+" >advice 2>&1 && gpupool models remove x; "+
			"cat advice; grep -q '"+advice+"' advice")
	}
	awaitAdvice("", "systemctl enable --now docker")
	m.expect("root", "systemctl -q enable --now docker; docker --version", "Docker version")
	awaitAdvice("--user bob", "may not use Docker")
	awaitAdvice("", "no NVIDIA runtime")
	m.run("root", `printf '#!/bin/sh\ngrep -o "NVIDIA_VISIBLE_DEVICES=[A-Za-z0-9-]*" config.json >>/opt/gpu/hook\n' >/usr/bin/nvidia-container-runtime-hook
		chmod +x /usr/bin/nvidia-container-runtime-hook; systemctl restart docker`)
	awaitAdvice("", "docker pull vllm/vllm-openai")
	// The second image has no entry point. Its engine drops gpupool's variables, as setproctitle does.
	m.run("root", `mkdir -p image/bin image/tmp; cp /usr/bin/busybox /opt/mock/vllm /opt/mock/gpu-process image/bin
		for tool in sh env sleep; do ln -s busybox image/bin/$tool; done
		cp --parents $(ldd /opt/mock/vllm /opt/mock/gpu-process | grep -o '/lib[^ ]*' | sort -u) image
		variables='ENV PATH=/bin LD_LIBRARY_PATH=/opt/gpu:/bin STANDIN_EVENTS=/opt/gpu/events'
		tar -C image -c . | docker import -c "$variables" -c 'ENTRYPOINT ["vllm", "serve"]' - vllm/vllm-openai
		tar -C image -c . | docker import -c "$variables" - own
		docker run -d --name chat --restart always --stop-timeout 0 own sleep 100000`)
}

// testSharedGPU adds a model in each way. Two of them ask for the name of a container that is not gpupool's.
func (m *vm) testSharedGPU() {
	m.expect("root", `mounts='-v /opt/gpu:/opt/gpu -v /opt/models:/models'
		gpupool models add a -- docker run -d --name chat --restart always --gpus all -p 8000:8000 $mounts vllm/vllm-openai --model /models/a
		gpupool models add b /opt/models/b --image vllm/vllm-openai --volume /opt/gpu
		echo "models: {c: {cmdStop: docker stop chat, cmd: 'docker run --name chat --gpus all $mounts -p \${PORT}:80 own env -u GPUPOOL_PART -u GPUPOOL_WORKER vllm serve /models/c --port 80'}}" >swap.yaml
		gpupool models import swap.yaml
		printf '#!/bin/bash\nmodel=/models/$1\nsudo docker run -it --net=host --gpus all %s own sh -c "cd /tmp && vllm serve $model"\n' "$mounts" >serve.sh
		gpupool models add d -- bash ./serve.sh d
		gpupool models add native -e STANDIN_EVENTS=/opt/gpu/events -- /opt/mock/vllm serve /opt/models/native --port '$PORT'`, "beside each of a, b, c, d.")
	m.expect("root", dockerHelpers+`for i in $(seq 10); do ask a b c d native; done
		echo 50 requests: $(count start) starts, $(count oom) out of memory, $(ours | wc -l) containers, $(count wake) wakes
		echo cordons: $(gpupool gpus | grep -c cordoned); gpupool models; sort -u /opt/gpu/hook
		curl -so /dev/null -w 'without the key: %{http_code}\n' -X POST $(docker ps --format '{{.Ports}}' | grep -om 1 '127[0-9.:]*')/sleep
		for id in $(ours); do docker exec $id sh -c 'echo kept >/root/.cache/kernel'; done
		gpupool models unload c; await '[ $(ours | wc -l) = 3 ]'`,
		"5 starts, 0 out of memory, 4 containers", "cordons: 0", "NVIDIA_VISIBLE_DEVICES=GPU-", "without the key: 401")
}

// clean is what the shell function of that name must print.
const clean = "cordons: 0 bystanders: 1"

func (m *vm) testNoContainerIsLeft() {
	m.expect("root", dockerHelpers+`ask c; kill -KILL $(pgrep -f '^[^ ]*gpupool __worker'); clean
		ask a; docker exec $(ours) busybox cat /root/.cache/kernel`, clean, "kept")
	// A preemption signals Docker's client too, and the engine must go on serving.
	m.expect("root", dockerHelpers+`before=$(count start); kill $(pgrep -f '^docker run'); sleep 5; ask a; echo new starts: $(($(count start) - before))`, "new starts: 0")
	m.expect("root", dockerHelpers+`ask b c; systemctl restart docker; clean; ask a d; cp /proc/sys/kernel/random/boot_id boot_id`, clean)
}

func (m *vm) testNoContainerAfterReboots() {
	_, _ = m.try("root", "reboot", nil) // The connection may break first.
	m.until("root", "if cmp -s /proc/sys/kernel/random/boot_id boot_id; then exit 1; fi; docker ps; gpupool gpus")
	m.expect("root", dockerHelpers+`clean; ask a; sync`, clean)
	m.cutPower()
	m.powerOn()
	m.expect("root", dockerHelpers+`clean; ask a`, clean)
}
