// Program upstream runs the controllers of Kubeflow's training operator, the MPI operator and LeaderWorkerSet in one
// process, for gpupool's tests on a real control plane.
//
//	upstream ADDRESS MANIFESTS
//
// It installs the CRDs in MANIFESTS, and serves a health check at ADDRESS that passes once its webhook server has
// started. It is separate from tools/operators because it takes long to build, and CI does not build it.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"path/filepath"
	"time"

	mpioptions "github.com/kubeflow/mpi-operator/cmd/mpi-operator/app/options"
	mpiclient "github.com/kubeflow/mpi-operator/pkg/client/clientset/versioned"
	mpiinformers "github.com/kubeflow/mpi-operator/pkg/client/informers/externalversions"
	mpi "github.com/kubeflow/mpi-operator/pkg/controller"
	kubeflow "github.com/kubeflow/training-operator/pkg/apis/kubeflow.org/v1"
	trainingconfig "github.com/kubeflow/training-operator/pkg/config"
	"github.com/kubeflow/training-operator/pkg/controller.v1/common"
	"github.com/kubeflow/training-operator/pkg/controller.v1/pytorch"
	"github.com/kubeflow/training-operator/pkg/controller.v1/tensorflow"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	clientgoscheme "k8s.io/client-go/kubernetes/scheme"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log/zap"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
	lws "sigs.k8s.io/lws/api/leaderworkerset/v1"
	lwscontrollers "sigs.k8s.io/lws/pkg/controllers"
	lwswebhooks "sigs.k8s.io/lws/pkg/webhooks"
)

func main() {
	ctrl.SetLogger(zap.New())
	if err := run(ctrl.SetupSignalHandler(), os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, address, manifests string) error {
	config := ctrl.GetConfigOrDie()
	scheme := runtime.NewScheme()
	_, err := envtest.InstallCRDs(config, envtest.CRDInstallOptions{
		Paths:              []string{manifests},
		ErrorIfPathMissing: true,
		MaxTime:            4 * time.Minute,
	})
	hooks := envtest.WebhookInstallOptions{
		Paths:            []string{filepath.Join(manifests, "webhooks")},
		LocalServingHost: "127.0.0.1",
		MaxTime:          4 * time.Minute,
	}
	err = errors.Join(err, hooks.Install(config), clientgoscheme.AddToScheme(scheme), kubeflow.AddToScheme(scheme), lws.AddToScheme(scheme))
	if err != nil {
		return err
	}
	server := webhook.NewServer(webhook.Options{
		Host:    hooks.LocalServingHost,
		Port:    hooks.LocalServingPort,
		CertDir: hooks.LocalServingCertDir,
	})
	m, err := ctrl.NewManager(config, ctrl.Options{
		Scheme:                 scheme,
		Metrics:                metrics.Options{BindAddress: "0"},
		HealthProbeBindAddress: address,
		WebhookServer:          server,
	})
	if err != nil {
		return err
	}
	if err := errors.Join(m.AddHealthzCheck("works", server.StartedChecker()), trainingJobs(m), leaderWorkerSets(m), mpiJobs(ctx, m)); err != nil {
		return err
	}
	return m.Start(ctx)
}

func trainingJobs(m ctrl.Manager) error {
	trainingconfig.Config.PyTorchInitContainerImage = trainingconfig.PyTorchInitContainerImageDefault
	noGangs := common.GenNonGangSchedulerSetupFunc()
	return errors.Join(pytorch.NewReconciler(m, noGangs).SetupWithManager(m, 1),
		tensorflow.NewReconciler(m, noGangs).SetupWithManager(m, 1))
}

func leaderWorkerSets(m ctrl.Manager) error {
	events := m.GetEventRecorder("leaderworkerset")
	return errors.Join(
		lwscontrollers.SetupIndexes(m.GetFieldIndexer()),
		lwscontrollers.NewLeaderWorkerSetReconciler(m.GetClient(), m.GetScheme(), events, nil).SetupWithManager(m),
		lwscontrollers.NewPodReconciler(m.GetClient(), m.GetScheme(), events, nil).SetupWithManager(m),
		lwswebhooks.SetupLeaderWorkerSetWebhook(m),
		lwswebhooks.NewPodWebhook(nil).Setup(m),
	)
}

func mpiJobs(ctx context.Context, m ctrl.Manager) error {
	kube := kubernetes.NewForConfigOrDie(m.GetConfig())
	jobs := mpiclient.NewForConfigOrDie(m.GetConfig())
	kubeInformers := informers.NewSharedInformerFactory(kube, 0)
	// The controller backs off exponentially on every event, not only on failures (enqueueMPIJob). After a burst of events
	// it can therefore leave a finished job's workers running for minutes. A resync bounds that delay.
	jobInformers := mpiinformers.NewSharedInformerFactory(jobs, 5*time.Second)
	core := kubeInformers.Core().V1()
	c, err := mpi.NewMPIJobController(ctx, kube, jobs, nil, nil, core.ConfigMaps(), core.Secrets(), core.Services(),
		kubeInformers.Batch().V1().Jobs(), core.Pods(),
		kubeInformers.Scheduling().V1().PriorityClasses(), jobInformers.Kubeflow().V2beta1().MPIJobs(),
		&mpioptions.ServerOption{ControllerRateLimit: 10, ControllerBurst: 100})
	if err != nil {
		return err
	}
	return m.Add(manager.RunnableFunc(func(ctx context.Context) error {
		kubeInformers.Start(ctx.Done())
		jobInformers.Start(ctx.Done())
		return c.Run(2 /* workers */, ctx.Done())
	}))
}
