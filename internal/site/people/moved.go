package people

import (
	"github.com/gpupool/gpupool/internal/secrets"
)

// Shell has moved to package secrets.
type Shell = secrets.Shell
