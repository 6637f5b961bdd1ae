package api

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/site/program"
)

// A tenant can read its tasks' variables. So a task for another tenant inherits only those that hold no credentials.

// isHarmlessVariable reports whether a variable is a path or a locale. SECURITY.md has the same list.
func isHarmlessVariable(name string) bool {
	switch name {
	case "PATH", "LD_LIBRARY_PATH", "LIBRARY_PATH", "CPATH", "CUDA_HOME", "CUDA_PATH", "PYTHONPATH", "PYTHONHOME", "VIRTUAL_ENV",
		"CONDA_PREFIX", "CONDA_DEFAULT_ENV", "CONDA_EXE", "CONDA_SHLVL", "GPUPOOL_DATA", "GPUPOOL_SERVER",
		"LANG", "LANGUAGE", "LC_ALL", "LC_COLLATE", "LC_CTYPE", "LC_MESSAGES", "LC_MONETARY", "LC_NUMERIC", "LC_TIME", "TZ", "TERM":
		return true
	}
	return false
}

// isOwnTenant reports whether a tenant is the one that the caller's tasks have by default. An operator's or an admin's
// token has none, and gets DefaultTenant. That counts as its own unless somebody has been given a token of that tenant, or
// it belongs to a Unix user or group of that name. No claim or certificate can name it.
func (s *submitter) isOwnTenant(c caller, tenant string) bool {
	if own := cmp.Or(c.Tenant, c.DefaultTenant); own != "" {
		return tenant == own
	}
	if tenant != DefaultTenant || c.Kind == auth.KindUser {
		return tenant == DefaultTenant
	}
	state := s.Loop.Auth()
	for t := range state.Tokens.All() {
		if t.Tenant == tenant && t.Role == asTenant {
			return false
		}
	}
	return state.Tenants[tenant].Owner == ""
}

// withholdVariables reduces a shell's environment to what another tenant may see. It returns a notice for the submitter.
func withholdVariables(shell *secrets.Shell, tenant string) string {
	const maxListed = 40
	env := shell.Env()
	named := strings.Split(program.Getenv(env, program.NamedVariable), ",")
	var kept, dropped []string
	for _, entry := range env {
		switch name, _, _ := strings.Cut(entry, "="); {
		case isHarmlessVariable(name) || slices.Contains(named, name) || strings.HasPrefix(name, program.BatchPrefix):
			kept = append(kept, entry)
		case !slices.Contains([]string{"HOME", "USER", "LOGNAME", "PWD", "OLDPWD", "SHLVL", "_"}, name): // A task has its own.
			dropped = append(dropped, name)
		}
	}
	shell.Environ = []byte(strings.Join(kept, "\x00"))
	shell.Partial = true
	if len(dropped) == 0 {
		return ""
	}
	slices.Sort(dropped)
	dropped = slices.Compact(dropped)
	list := strings.Join(dropped[:min(len(dropped), maxListed)], ", ")
	if len(dropped) > maxListed {
		list += fmt.Sprintf(" and %d more", len(dropped)-maxListed)
	}
	return fmt.Sprintf("tenant %s could read your variables, so these were dropped: %s; name any that it needs with --env, or Slurm's --export",
		tenant, list)
}
