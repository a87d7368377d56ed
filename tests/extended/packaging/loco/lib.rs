//! What `loco new` generates, reduced to what the book's page needs.

pub mod jobs;

pub mod app {
    use std::path::Path;

    use loco_rs::app::{AppContext, Hooks};
    use loco_rs::boot::{BootResult, StartMode, create_app};
    use loco_rs::config::Config;
    use loco_rs::controller::AppRoutes;
    use loco_rs::environment::Environment;
    use loco_rs::prelude::*;
    use sea_orm_migration::{MigrationTrait, MigratorTrait};

    pub struct Migrator;

    impl MigratorTrait for Migrator {
        fn migrations() -> Vec<Box<dyn MigrationTrait>> {
            Vec::new()
        }
    }

    pub struct App;

    #[async_trait]
    impl Hooks for App {
        fn app_name() -> &'static str {
            "shop"
        }

        async fn boot(mode: StartMode, environment: &Environment, config: Config) -> Result<BootResult> {
            create_app::<Self, Migrator>(mode, environment, config).await
        }

        fn routes(_: &AppContext) -> AppRoutes {
            AppRoutes::with_default_routes().add_route(crate::jobs::routes())
        }

        async fn connect_workers(_: &AppContext, _: &Queue) -> Result<()> {
            Ok(())
        }

        fn register_tasks(_: &mut loco_rs::task::Tasks) {}

        async fn truncate(_: &AppContext) -> Result<()> {
            Ok(())
        }

        async fn seed(_: &AppContext, _: &Path) -> Result<()> {
            Ok(())
        }
    }
}
