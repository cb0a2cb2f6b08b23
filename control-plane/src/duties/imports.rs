//! Resumes the imports that were open when the control plane stopped.

use std::sync::Arc;

use super::task::Duty;
use crate::{databases::imports::Imports, parts::Parts, problem::Problem};

pub struct OpenImports {
    imports: Arc<Imports>,
    has_resumed: bool,
}

impl OpenImports {
    pub fn new(parts: &Parts) -> Self {
        Self { imports: parts.imports.clone(), has_resumed: false }
    }
}

impl Duty for OpenImports {
    const NAME: &'static str = "imports";
    const FAILURE: &'static str = "could not resume the open imports";
    type Cue = ();

    async fn round(&mut self, (): ()) -> Result<(), Problem> {
        if !self.has_resumed {
            self.imports.resume_all().await?;
            self.has_resumed = true;
        }
        Ok(())
    }
}
