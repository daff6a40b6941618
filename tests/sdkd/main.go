// Command sdkd is a small Cosmos SDK chain for tests. The server, the commands and all modules are the SDK's own.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"cosmossdk.io/client/v2/autocli"
	"cosmossdk.io/depinject"
	"cosmossdk.io/log"
	_ "cosmossdk.io/x/evidence"
	cmtconfig "github.com/cometbft/cometbft/config"
	cmtproto "github.com/cometbft/cometbft/proto/tendermint/types"
	dbm "github.com/cosmos/cosmos-db"
	"github.com/cosmos/cosmos-sdk/client"
	"github.com/cosmos/cosmos-sdk/client/config"
	"github.com/cosmos/cosmos-sdk/client/keys"
	"github.com/cosmos/cosmos-sdk/client/rpc"
	"github.com/cosmos/cosmos-sdk/codec"
	"github.com/cosmos/cosmos-sdk/runtime"
	"github.com/cosmos/cosmos-sdk/server"
	servercmd "github.com/cosmos/cosmos-sdk/server/cmd"
	servertypes "github.com/cosmos/cosmos-sdk/server/types"
	"github.com/cosmos/cosmos-sdk/testutil/configurator"
	"github.com/cosmos/cosmos-sdk/types/module"
	_ "github.com/cosmos/cosmos-sdk/x/auth"
	authcli "github.com/cosmos/cosmos-sdk/x/auth/client/cli"
	_ "github.com/cosmos/cosmos-sdk/x/auth/tx/config"
	authtypes "github.com/cosmos/cosmos-sdk/x/auth/types"
	_ "github.com/cosmos/cosmos-sdk/x/bank"
	_ "github.com/cosmos/cosmos-sdk/x/consensus"
	_ "github.com/cosmos/cosmos-sdk/x/distribution"
	"github.com/cosmos/cosmos-sdk/x/genutil"
	genutilcli "github.com/cosmos/cosmos-sdk/x/genutil/client/cli"
	genutiltypes "github.com/cosmos/cosmos-sdk/x/genutil/types"
	_ "github.com/cosmos/cosmos-sdk/x/slashing"
	"github.com/cosmos/cosmos-sdk/x/staking"
	stakingkeeper "github.com/cosmos/cosmos-sdk/x/staking/keeper"
	"github.com/spf13/cobra"
)

func wiring(logger log.Logger) depinject.Config {
	modules := configurator.NewAppConfig(
		configurator.AuthModule(),
		configurator.BankModule(),
		configurator.ConsensusModule(),
		configurator.DistributionModule(),
		configurator.EvidenceModule(),
		configurator.GenutilModule(),
		configurator.SlashingModule(),
		configurator.StakingModule(),
		configurator.TxModule(),
	)
	basics := map[string]module.AppModuleBasic{
		genutiltypes.ModuleName: genutil.NewAppModuleBasic(genutiltypes.DefaultMessageValidator),
	}
	return depinject.Configs(modules, depinject.Supply(logger, basics))
}

// The SDK's constructor for an application cannot return an error.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

func load(logger log.Logger, db dbm.DB, options servertypes.AppOptions) (*runtime.App, *stakingkeeper.Keeper) {
	var (
		builder *runtime.AppBuilder
		keeper  *stakingkeeper.Keeper
	)
	must(depinject.Inject(wiring(logger), &builder, &keeper))
	app := builder.Build(db, nil, server.DefaultBaseappOptions(options)...)
	must(app.Load(true))
	return app, keeper
}

func newApp(logger log.Logger, db dbm.DB, _ io.Writer, options servertypes.AppOptions) servertypes.Application {
	app, _ := load(logger, db, options)
	return app
}

// export returns the latest state, for a chain that continues at the next height.
func export(
	logger log.Logger, db dbm.DB, _ io.Writer, height int64, forZeroHeight bool, _ []string,
	options servertypes.AppOptions, modules []string,
) (servertypes.ExportedApp, error) {
	var exported servertypes.ExportedApp
	if height != -1 || forZeroHeight {
		return exported, errors.New("sdkd supports neither --height nor --for-zero-height")
	}

	var cdc codec.Codec
	must(depinject.Inject(wiring(logger), &cdc))
	app, keeper := load(logger, db, options)
	ctx := app.NewContextLegacy(true, cmtproto.Header{Height: app.LastBlockHeight()})
	exported.Height = app.LastBlockHeight() + 1
	exported.ConsensusParams = app.GetConsensusParams(ctx)

	state, err := app.ModuleManager.ExportGenesisForModules(ctx, cdc, modules)
	if err != nil {
		return exported, err
	}
	if exported.AppState, err = json.Marshal(state); err != nil {
		return exported, err
	}
	exported.Validators, err = staking.WriteValidators(ctx, keeper)
	return exported, err
}

// ClientContext is exported because depinject accepts only exported providers.
func ClientContext(cdc codec.Codec, txConfig client.TxConfig) client.Context {
	return client.Context{}.
		WithCodec(cdc).
		WithInterfaceRegistry(cdc.InterfaceRegistry()).
		WithTxConfig(txConfig).
		WithInput(os.Stdin).
		WithAccountRetriever(authtypes.AccountRetriever{}).
		WithHomeDir(defaultHome).
		WithViper("")
}

var defaultHome = filepath.Join(os.Getenv("HOME"), ".sdkd")

func rootCommand() *cobra.Command {
	var (
		base      client.Context
		basics    module.BasicManager
		generated autocli.AppOptions
	)
	must(depinject.Inject(depinject.Configs(wiring(log.NewNopLogger()), depinject.Provide(ClientContext)),
		&base, &basics, &generated))

	root := &cobra.Command{Use: "sdkd", SilenceUsage: true, SilenceErrors: true}
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		cmd.SetOut(cmd.OutOrStdout())
		ctx, err := client.ReadPersistentCommandFlags(base.WithCmdContext(cmd.Context()), cmd.Flags())
		if err != nil {
			return err
		}
		if ctx, err = config.ReadFromClientConfig(ctx); err != nil {
			return err
		}
		if err = client.SetCmdClientContextHandler(ctx, cmd); err != nil {
			return err
		}
		return server.InterceptConfigsPreRunHandler(cmd, "", nil, cmtconfig.DefaultConfig())
	}

	query := &cobra.Command{Use: "query", Aliases: []string{"q"}}
	query.AddCommand(authcli.QueryTxCmd(), rpc.WaitTxCmd())
	root.AddCommand(
		genutilcli.InitCmd(basics, defaultHome),
		genutilcli.Commands(base.TxConfig, basics, defaultHome),
		keys.Commands(),
		server.StatusCommand(),
		query,
		&cobra.Command{Use: "tx"},
	)
	server.AddCommands(root, defaultHome, newApp, export, func(*cobra.Command) {})

	// This adds the commands of each module to `query` and `tx`.
	must(generated.EnhanceRootCommand(root))
	return root
}

func main() {
	if err := servercmd.Execute(rootCommand(), "", defaultHome); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
