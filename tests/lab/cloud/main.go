// A cloud-controller-manager for AWS, made of Kubernetes' unmodified controllers and its AWS provider.
//
// Each cloud writes such a program. Kubernetes 1.20's cmd/cloud-controller-manager is only a sample of one: it asks
// for the provider "SampleCloudProviderName", whatever its flags say, and cannot start.
package main

import (
	"github.com/spf13/pflag"
	"k8s.io/apimachinery/pkg/util/wait"
	cloudprovider "k8s.io/cloud-provider"
	"k8s.io/cloud-provider/app"
	"k8s.io/cloud-provider/options"
	"k8s.io/klog/v2"
	_ "k8s.io/legacy-cloud-providers/aws"
)

func must(err error) {
	if err != nil {
		klog.Exit(err)
	}
}

func main() {
	names := []string{"cloud-node", "cloud-node-lifecycle", "service", "route"}
	settings, err := options.NewCloudControllerManagerOptions()
	must(err)
	for _, flags := range settings.Flags(names, nil).FlagSets {
		pflag.CommandLine.AddFlagSet(flags)
	}
	pflag.Parse()
	config, err := settings.Config(names, nil)
	must(err)

	provider := settings.KubeCloudShared.CloudProvider
	cloud, err := cloudprovider.InitCloudProvider(provider.Name, provider.CloudConfigFile)
	must(err)
	cloud.Initialize(config.ClientBuilder, wait.NeverStop)
	cloud.(cloudprovider.InformerUser).SetInformers(config.SharedInformers)
	completed := config.Complete()
	must(app.Run(completed, app.DefaultControllerInitializers(completed, cloud), wait.NeverStop))
}
