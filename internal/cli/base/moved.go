// Package base has moved to cmdenv. It costs nothing.
package base

import "github.com/gpupool/gpupool/internal/cli/cmdenv"

// Env has moved.
type Env = cmdenv.Env

// Child has moved.
var Child = cmdenv.Child
