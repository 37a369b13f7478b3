//! Finds the stages and images that the target needs.
//!
//! A stage may read only earlier stages, as in Docker. That rules out cycles, and one pass from the target upwards
//! finds every dependency.

use std::collections::{BTreeMap, BTreeSet};

use dockerfile::ast::{self, Command, CopySource, Instruction};
use dockerfile::{Dockerfile, Error, Expander, Variables, suggestion};
use kubelet_runtime::images::Reference;
use kubelet_runtime::images::document::Document;
use util::sort::Sort;

use super::{ImageRequest, Options, Source, copy, mounts};

const MAX_STAGES: usize = 500;

pub struct Graph<'a> {
    file: &'a Dockerfile,
    /// The needed stages, in the file's order.
    pub nodes: Vec<Node<'a>>,
    /// Images whose configuration is unknown. Their triggers may add to the graph.
    pub missing: Vec<ImageRequest>,
}

pub struct Node<'a> {
    /// The position in the file. In contrast, `base` and `dependencies` hold positions in [`Graph::nodes`].
    pub index: usize,
    pub stage: &'a ast::Stage,
    pub base: Source,
    pub dependencies: Vec<usize>,
    /// The base's `ONBUILD` instructions, with the line of this stage's `FROM`.
    pub triggers: Vec<Instruction>,
}

impl Node<'_> {
    pub fn instructions(&self) -> impl Iterator<Item = &Instruction> {
        self.triggers.iter().chain(&self.stage.instructions)
    }
}

impl<'a> Graph<'a> {
    pub fn new(
        file: &'a Dockerfile,
        options: &Options,
        images: &BTreeMap<String, Document>,
        globals: &Variables,
        expander: &mut Expander,
    ) -> Result<Graph<'a>, Error> {
        if let Some(stage) = file.stages.get(MAX_STAGES) {
            return Err(Error::new(stage.line, format!("the Dockerfile has more than {MAX_STAGES} stages")));
        }
        let mut graph = Graph { file, nodes: Vec::new(), missing: Vec::new() };
        let mut pending = BTreeSet::from([target(file, options)?]);
        while let Some(index) = pending.pop_last() {
            let stage = &file.stages[index];
            let fail = |message: String| Error::new(stage.line, message);
            let base = base(file, index, options, globals, expander).map_err(fail)?;
            let triggers = triggers(file, stage, &base, images, expander).map_err(fail)?;
            let mut node = Node { index, stage, base, dependencies: Vec::new(), triggers };
            let mut sources = vec![(stage.line, node.base.clone())];
            for Instruction { line, command, .. } in node.instructions() {
                let fail = |message: String| Error::new(*line, message);
                refuse_unsupported(command).map_err(fail)?;
                for name in from_names(command) {
                    sources.push((*line, resolve_from(file, index, name).map_err(fail)?));
                }
            }
            for (line, source) in sources {
                match source {
                    Source::Stage(other) => node.dependencies.push(other),
                    Source::Image(name) if !images.contains_key(&name) => {
                        graph.missing.push(ImageRequest { name, line })
                    }
                    _ => {}
                }
            }
            pending.extend(&node.dependencies);
            graph.nodes.push(node);
        }
        graph.finish();
        Ok(graph)
    }

    /// Puts everything in the file's order, removes duplicates, and renumbers the stages.
    fn finish(&mut self) {
        self.nodes.reverse();
        let indexes: Vec<usize> = self.nodes.iter().map(|node| node.index).collect();
        let renumber = |index: &mut usize| *index = indexes.partition_point(|other| other < index);
        for node in &mut self.nodes {
            node.dependencies.sort_unstable();
            node.dependencies.dedup();
            node.dependencies.iter_mut().for_each(renumber);
            if let Source::Stage(index) = &mut node.base {
                renumber(index);
            }
        }
        self.missing.order_by_key(|request| request.line);
        let mut seen = BTreeSet::new();
        self.missing.retain(|request| seen.insert(request.name.clone()));
    }

    /// What `--from=name` means in `node`.
    pub fn source(&self, node: &Node<'_>, name: &str) -> Result<Source, String> {
        Ok(match resolve_from(self.file, node.index, name)? {
            Source::Stage(index) => Source::Stage(self.nodes.partition_point(|other| other.index < index)),
            other => other,
        })
    }
}

fn target(file: &Dockerfile, options: &Options) -> Result<usize, Error> {
    let Some(name) = options.target.as_deref().filter(|name| !name.is_empty()) else {
        return file.stages.len().checked_sub(1).ok_or_else(|| Error::new(0, "the Dockerfile has no FROM instruction"));
    };
    find(&file.stages, name).ok_or_else(|| {
        let names = file.stages.iter().filter_map(|stage| stage.name.as_deref());
        Error::new(0, format!("target stage {name:?} could not be found{}", suggestion(name, names)))
    })
}

fn find(stages: &[ast::Stage], name: &str) -> Option<usize> {
    stages.iter().rposition(|stage| stage.name.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(name)))
}

fn base(
    file: &Dockerfile,
    index: usize,
    options: &Options,
    globals: &Variables,
    expander: &mut Expander,
) -> Result<Source, String> {
    let stage = &file.stages[index];
    let mut expand = |word: &str| match expander.word(word, globals)? {
        value if value.is_empty() => {
            Err(format!("{word} is empty; declare it with ARG before the first FROM and set it"))
        }
        value => Ok(value),
    };
    if let Some(platform) = &stage.platform {
        check_platform(&expand(platform)?, &options.architecture)?;
    }
    let name = expand(&stage.base)?;
    match find(&file.stages[..index], &name) {
        Some(earlier) => Ok(Source::Stage(earlier)),
        None => image(&name),
    }
}

fn check_platform(platform: &str, native: &str) -> Result<(), String> {
    let lower = platform.to_ascii_lowercase();
    let architecture = match lower.split('/').collect::<Vec<_>>()[..] {
        ["linux"] => native,
        [architecture] | ["linux", architecture] | ["linux", architecture, _] => architecture,
        _ => "",
    };
    match (architecture, native) {
        ("x86_64" | "x86-64", "amd64") | ("aarch64", "arm64") => Ok(()),
        _ if architecture == native => Ok(()),
        _ => Err(format!("the platform {platform} is not supported: this machine builds only for linux/{native}")),
    }
}

fn image(name: &str) -> Result<Source, String> {
    if name == "scratch" {
        return Ok(Source::Empty);
    }
    if !kubelet_runtime::images::is_digest(name) {
        Reference::parse(name)?;
    }
    Ok(Source::Image(name.to_owned()))
}

/// Resolves a `--from` in the stage at `index`. A stage in the result is a position in the file.
fn resolve_from(file: &Dockerfile, index: usize, name: &str) -> Result<Source, String> {
    if name.contains('$') {
        return Err(format!(
            "variables are not expanded in from={name}; add a stage `FROM {name} AS name` and use that"
        ));
    }
    let named = || find(&file.stages[..index], name).or_else(|| find(&file.stages, name));
    match name.parse().ok().or_else(named) {
        Some(other) if other < index => Ok(Source::Stage(other)),
        Some(other) if other == index => Err(format!("circular dependency: stage {name} reads from itself")),
        Some(other) if other < file.stages.len() => Err(format!("stage {name} must be defined before this stage")),
        Some(_) => Err(format!("there is no stage {name}")),
        None => image(name),
    }
}

fn from_names(command: &Command) -> Vec<&str> {
    match command {
        Command::Copy(copy) => copy.from.as_deref().into_iter().collect(),
        Command::Run(run) => run.mounts.iter().filter_map(mounts::from_name).collect(),
        _ => Vec::new(),
    }
}

fn triggers(
    file: &Dockerfile,
    stage: &ast::Stage,
    base: &Source,
    images: &BTreeMap<String, Document>,
    expander: &mut Expander,
) -> Result<Vec<Instruction>, String> {
    let texts: Vec<&String> = match base {
        Source::Image(name) => images.get(name).iter().flat_map(|image| &image.config.on_build).collect(),
        Source::Stage(index) => {
            let commands = file.stages[*index].instructions.iter().map(|instruction| &instruction.command);
            commands
                .filter_map(|command| if let Command::Onbuild(text) = command { Some(text) } else { None })
                .collect()
        }
        Source::Empty | Source::Context => Vec::new(),
    };
    let parse = |text: &String| {
        // A parsed instruction is much larger than its text, and many stages can share one base.
        expander.charge(text.len() * 32 + size_of::<Instruction>())?;
        let invalid = |reason: &str| format!("the base image's ONBUILD trigger {text:?} is invalid: {reason}");
        let parsed = dockerfile::parse_instructions(text).map_err(|error| invalid(&error.message))?;
        let [only] = <[Instruction; 1]>::try_from(parsed).map_err(|_| invalid("it must be one instruction"))?;
        if matches!(only.command, Command::Onbuild(_)) {
            return Err(invalid("ONBUILD is not allowed as a trigger"));
        }
        Ok(Instruction { line: stage.line, text: format!("ONBUILD {}", only.text), command: only.command })
    };
    texts.into_iter().map(parse).collect()
}

/// Refuses what can be recognized without expanding variables, so that no image is pulled in vain.
fn refuse_unsupported(command: &Command) -> Result<(), String> {
    match command {
        Command::Run(run) if run.insecure => Err("RUN --security=insecure is not supported".into()),
        Command::Run(run) if !run.devices.is_empty() => Err("RUN --device is not supported".into()),
        Command::Run(run) => run.mounts.iter().filter_map(|mount| mount.get("type")).try_for_each(mounts::refuse_ssh),
        Command::Copy(copy) => copy.sources.iter().try_for_each(|source| match source {
            CopySource::Word(word) => copy::refuse_git(word),
            CopySource::Inline { .. } => Ok(()),
        }),
        _ => Ok(()),
    }
}
