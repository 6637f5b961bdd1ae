package main

import (
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// Each server replica on Kubernetes has its own data directory. Replicas form one installation by sharing a
// journal, an installation name and an admin token (docs/kubernetes.md).

var (
	// additionalReplicaName matches the pods of the StatefulSet, except the first.
	additionalReplicaName = lazyregexp.New(`^gpupool-[1-9][0-9]*$`)
	// alphanumericName matches names that can be part of a pod's name.
	alphanumericName = lazyregexp.New(`^[A-Za-z0-9]*$`)
)

// configureReplica rejects a replica that would schedule the cluster's GPUs independently of the others. In a pod, it
// also sets the advertised address.
func configureReplica(c *config.Config) error {
	if !c.Kubernetes.Serve {
		return nil
	}
	if name := datadir.Credential(datadir.InstallationFile); !alphanumericName().MatchString(name) {
		return fmt.Errorf("expected letters and digits in the file installation, got %q: "+
			"make it with openssl rand -hex 4", name)
	}
	if t := datadir.Credential(datadir.AdminToken); t != "" && !strings.HasPrefix(t, api.AdminPrefix) {
		return fmt.Errorf("the file admin.token must begin with %[1]s, or authentication with it fails: "+
			"create it with echo %[1]s$(openssl rand -hex 32)",
			api.AdminPrefix)
	}
	pod := os.Getenv("HOSTNAME")
	if missing := missingForHA(*c); isAdditionalReplica() && missing != "" {
		return fmt.Errorf("%s would be a second pool over the same GPUs, as the Secret settings lacks %s: "+
			"see docs/kubernetes.md, or kubectl -n gpupool scale statefulset gpupool --replicas=1", pod, missing)
	}
	_, port, _ := net.SplitHostPort(c.Server.Listen) // server.Listen reports an invalid address.
	if ip := os.Getenv("POD_IP"); ip != "" && c.Journal.Advertise == "" {
		scheme := "http://"
		if c.Server.TLS.Enabled() {
			scheme = "https://"
		}
		c.Journal.Advertise = scheme + net.JoinHostPort(ip, port)
	}
	return nil
}

func isAdditionalReplica() bool {
	return os.Getenv("KUBERNETES_SERVICE_HOST") != "" && additionalReplicaName().MatchString(os.Getenv("HOSTNAME"))
}

// missingForHA returns the first setting that is missing for high availability, or "".
func missingForHA(c config.Config) string {
	if !c.Journal.Shared() {
		return "journal.url"
	}
	for _, file := range []string{datadir.InstallationFile, datadir.AdminToken} {
		if datadir.Credential(file) == "" {
			return "the file " + file
		}
	}
	return ""
}
