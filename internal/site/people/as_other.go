//go:build !linux

package people

import (
	"errors"

	"github.com/gpupool/gpupool/internal/core/work"
)

// As calls f, unless a user is named: only Linux has credentials for each thread.
func As(u *work.User, f func() error) error {
	if u != nil {
		return errors.ErrUnsupported
	}
	return f()
}
