// Program operators runs the controllers of JobSet, Kubeflow's Trainer and KubeRay in one process, for gpupool's tests
// on a real control plane.
//
//	operators ADDRESS MANIFESTS...
//
// It installs the CRDs in MANIFESTS, and serves a health check at ADDRESS that passes once its webhook server has
// started. Only JobSet's webhooks run, and Ray's dashboard is replaced by KubeRay's own fake.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"path/filepath"
	"time"

	trainerconfig "github.com/kubeflow/trainer/v2/pkg/apis/config/v1alpha1"
	trainer "github.com/kubeflow/trainer/v2/pkg/apis/trainer/v1alpha1"
	trainercontroller "github.com/kubeflow/trainer/v2/pkg/controller"
	trainerruntime "github.com/kubeflow/trainer/v2/pkg/runtime/core"
	rayconfig "github.com/ray-project/kuberay/ray-operator/apis/config/v1alpha1"
	rayv1 "github.com/ray-project/kuberay/ray-operator/apis/ray/v1"
	"github.com/ray-project/kuberay/ray-operator/controllers/ray"
	"github.com/ray-project/kuberay/ray-operator/controllers/ray/batchscheduler"
	rayutils "github.com/ray-project/kuberay/ray-operator/controllers/ray/utils"
	"github.com/ray-project/kuberay/ray-operator/controllers/ray/utils/dashboardclient"
	raytypes "github.com/ray-project/kuberay/ray-operator/controllers/ray/utils/types"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	clientgoscheme "k8s.io/client-go/kubernetes/scheme"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log/zap"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
	jobset "sigs.k8s.io/jobset/api/jobset/v1alpha2"
	jobsetcontroller "sigs.k8s.io/jobset/pkg/controllers"
	jobsetwebhooks "sigs.k8s.io/jobset/pkg/webhooks"
	podgroup "sigs.k8s.io/scheduler-plugins/apis/scheduling/v1alpha1"
	volcano "volcano.sh/apis/pkg/apis/scheduling/v1beta1"
)

func main() {
	ctrl.SetLogger(zap.New())
	if _, err := envtest.InstallCRDs(ctrl.GetConfigOrDie(), envtest.CRDInstallOptions{Paths: os.Args[2:], ErrorIfPathMissing: true, MaxTime: 4 * time.Minute}); err != nil {
		log.Fatal(err)
	}
	hooks := envtest.WebhookInstallOptions{
		Paths:            []string{filepath.Join(os.Args[2], "webhooks")},
		LocalServingHost: "127.0.0.1",
		MaxTime:          4 * time.Minute,
	}
	if err := hooks.Install(ctrl.GetConfigOrDie()); err != nil {
		log.Fatal(err)
	}
	scheme := runtime.NewScheme()
	for _, add := range []func(*runtime.Scheme) error{
		clientgoscheme.AddToScheme, jobset.AddToScheme, trainer.AddToScheme, podgroup.AddToScheme, volcano.AddToScheme, rayv1.AddToScheme,
	} {
		if err := add(scheme); err != nil {
			log.Fatal(err)
		}
	}
	ctx := ctrl.SetupSignalHandler()
	done := make(chan error)
	// Each operator gets its own manager, because their field indexes conflict. The first manager, JobSet's, also
	// serves the webhooks and the health check.
	for i, add := range []func(context.Context, ctrl.Manager) error{jobSets, trainJobs, rayClusters} {
		o := ctrl.Options{
			Scheme:  scheme,
			Metrics: metrics.Options{BindAddress: "0"},
			Client:  client.Options{Cache: &client.CacheOptions{Unstructured: true}},
		}
		if i == 0 {
			o.HealthProbeBindAddress = os.Args[1]
			o.WebhookServer = webhook.NewServer(webhook.Options{
				Host:    hooks.LocalServingHost,
				Port:    hooks.LocalServingPort,
				CertDir: hooks.LocalServingCertDir,
			})
		}
		m, err := ctrl.NewManager(ctrl.GetConfigOrDie(), o)
		if err == nil {
			err = add(ctx, m)
		}
		if err == nil && i == 0 {
			err = m.AddHealthzCheck("works", m.GetWebhookServer().StartedChecker())
		}
		if err != nil {
			log.Fatal(err)
		}
		go func() { done <- m.Start(ctx) }()
	}
	if err := <-done; err != nil {
		log.Fatal(err)
	}
}

func jobSets(ctx context.Context, m ctrl.Manager) error {
	if err := jobsetcontroller.SetupJobSetIndexes(ctx, m.GetFieldIndexer()); err != nil {
		return err
	}
	if err := jobsetcontroller.SetupPodIndexes(ctx, m.GetFieldIndexer()); err != nil {
		return err
	}
	return errors.Join(
		jobsetcontroller.NewJobSetReconciler(m.GetClient(), m.GetScheme(), m.GetEventRecorder("jobset")).SetupWithManager(m),
		jobsetcontroller.NewPodReconciler(m.GetClient(), m.GetScheme(), m.GetEventRecorder("pod")).SetupWithManager(m),
		jobsetwebhooks.Setup(m),
	)
}

func trainJobs(ctx context.Context, m ctrl.Manager) error {
	runtimes, err := trainerruntime.New(ctx, m.GetClient(), m.GetFieldIndexer(), &trainerconfig.Configuration{})
	if err != nil {
		return err
	}
	_, err = trainercontroller.SetupControllers(m, runtimes, controller.Options{}, nil)
	return err
}

func rayClusters(ctx context.Context, m ctrl.Manager) error {
	no := false
	schedulers, err := batchscheduler.NewSchedulerManager(ctx, rayconfig.Configuration{
		EnableLeaderElection: &no,
		ReconcileConcurrency: 1,
	}, m.GetConfig(), m.GetClient())
	if err != nil {
		return err
	}
	err = ray.NewReconciler(m, ray.RayClusterReconcilerOptions{BatchSchedulerManager: schedulers}).SetupWithManager(m, 1)
	// The RayJob CRD is large, so only the tests that need it install it. Without it, skip its controller.
	_, missingCRD := m.GetRESTMapper().RESTMapping(rayv1.GroupVersion.WithKind("RayJob").GroupKind())
	if err != nil || missingCRD != nil {
		return err
	}
	return ray.NewRayJobReconciler(ctx, m, ray.RayJobReconcilerOptions{BatchSchedulerManager: schedulers},
		dashboards{}).SetupWithManager(m, 1)
}

// dashboards report that a Ray job has succeeded once the head pod of its cluster has the annotation "job-done".
type dashboards struct{ rayutils.ClientProvider }

func (dashboards) GetDashboardClient(_ context.Context, m ctrl.Manager) func(*rayv1.RayCluster, string) (dashboardclient.RayDashboardClientInterface, error) {
	return func(c *rayv1.RayCluster, _ string) (dashboardclient.RayDashboardClientInterface, error) {
		status := func(ctx context.Context, _ string) (*raytypes.RayJobInfo, error) {
			var head corev1.Pod
			err := m.GetClient().Get(ctx, client.ObjectKey{Namespace: c.Namespace, Name: c.Status.Head.PodName}, &head)
			if head.Annotations["job-done"] != "" {
				return &raytypes.RayJobInfo{JobStatus: rayv1.JobStatusSucceeded}, nil
			}
			return &raytypes.RayJobInfo{JobStatus: rayv1.JobStatusRunning}, client.IgnoreNotFound(err)
		}
		fake := &rayutils.FakeRayDashboardClient{}
		fake.GetJobInfoMock.Store(&status)
		return fake, nil
	}
}
