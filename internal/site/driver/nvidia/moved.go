package nvidia

import "github.com/gpupool/gpupool/internal/site/driver/nvidia/nvmlhelper"

// HelperMain is nvmlhelper.Main.
func HelperMain(library string) int { return nvmlhelper.Main(library) }
