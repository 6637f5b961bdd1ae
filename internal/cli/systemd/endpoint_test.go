package systemd_test

import (
	"cmp"
	"os"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestServerEndpoint checks what the model endpoint needs of the real systemd and kernel.
func TestServerEndpoint(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-server")
	m := newVM(t, strings.Fields(cmp.Or(os.Getenv("GPUPOOL_VM_SUITES"), "trixie"))[0], 2)
	m.run("root", "loginctl enable-linger root; tar -C /opt -x", m.onHost("tar", "-c", "-C", "testdata", "streams.py", "-C", "../"+images, "current.deb")...)
	m.run("root", `mkdir -p /etc/gpupool /etc/systemd/system/gpupool.service.d
		echo '{server: {fake: 1x1xL40S}, allocation: {timeout: 5m}}' >/etc/gpupool/config.yaml
		printf '[Service]\nWatchdogSec=10min\nEnvironment=GPUPOOL_MODELS_HOST_MEMORY=200GiB\n' >/etc/systemd/system/gpupool.service.d/slow.conf
		dpkg -i /opt/current.deb; gpupool service install
		for name in a b; do gpupool models add $name --user ann --wait -- python3 /opt/streams.py; done`)
	const setup = helpers + `key=$(cat /var/lib/gpupool/admin.token)
		get() { curl -sS -H "Authorization: Bearer $key" 127.0.0.1:8470/models/$1; }
	`
	m.expect("root", setup+`touch streams; for name in a a b; do python3 /opt/streams.py $key $name >>streams & done
		flow() { n=$(wc -l <streams); await 'test $(wc -l <streams) -gt $((n + 3))'; systemctl show -p MainPID gpupool >>servers; }
		flow; systemctl restart gpupool; flow; dpkg -i /opt/current.deb; flow; date -s '-1 hour'; flow; touch stop; wait
		sort streams | uniq -c; echo servers: $(uniq servers | wc -l), lost: $(grep -c lost streams).`, "servers: 3, lost: 0.")
	m.expect("root", setup+`a=$(get a/pid); b=$(get b/pid); cmp /proc/$a/cgroup /proc/$b/cgroup; get a/leak
		dmesg | grep 'Killed process'; test ! -e /proc/$a; test $(get b/pid) = $b && echo its neighbour lives`, "its neighbour lives")
	// The stored socket must not be in the way of another address on the same port, nor outlive the service.
	m.expect("root", `sed -i 's/server: {/&listen: "0.0.0.0:8470", insecure: true, /' /etc/gpupool/config.yaml; systemctl restart gpupool
		curl -sS 127.0.0.2:8470/healthz; systemctl show -p NFileDescriptorStore gpupool
		systemctl stop gpupool; curl -s -m 60 127.0.0.1:8470 || echo curl: $?`, "NFileDescriptorStore=1", "curl: 7")
}
