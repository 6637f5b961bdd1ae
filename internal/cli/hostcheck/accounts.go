package hostcheck

import (
	"context"
	"os"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// localTenants lists the tenants of this machine's server through its socket, which needs no token. It returns nil on
// any error, because other checks report a server that is down.
func localTenants(ctx context.Context, o admin.DoctorOptions) []apitype.Tenant {
	info, err := datadir.Find(o.Config.Server.Data)
	if err != nil && !o.OnlyItsServer {
		info.Socket = datadir.FindSystemSocket()
	}
	for _, named := range []string{os.Getenv("GPUPOOL_SERVER"), o.Server} {
		if socket, ok := strings.CutPrefix(named, client.SocketPrefix); ok {
			info.Socket = socket
		}
	}
	if info.Socket == "" {
		return nil
	}
	api, err := client.New(client.SocketPrefix+info.Socket, "", client.WithRetry(0))
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	tenants, _ := api.Tenants(ctx)
	return tenants
}

// imagesChooseUser reports whether a tenant that is no local user could mount a volume as any UID.
func imagesChooseUser(c config.Config) bool {
	return c.Server.Runner != "process" && len(c.Podman.Volumes) > 0 && c.Process.DefaultUser == "" && os.Geteuid() == 0
}
