//! Generates `docs/reference/scenario-steps.md` from the simulator's types and their comments, and checks that
//! the page is up to date.

use std::fmt::Write as _;

use syn::{Attribute, Expr, ExprLit, Field, Item, ItemEnum, Lit, Type};

const SOURCES: [&str; 2] = [
    include_str!("../../../crates/tidings-world/src/scenario/step.rs"),
    include_str!("../../../crates/tidings-world/src/sim_node.rs"),
];

const INTRODUCTION: &str = "\
# Scenario steps

<!-- Generated from the code. To update this page, see CONTRIBUTING.md. -->

These are the values of `do` in a [scenario's](../simulator.md#write-a-scenario) `[[step]]`. Fields in brackets are
optional, and the fault phase is the time that the scenario's `chaos` sets.

| Action | Fields | Effect |
|---|---|---|
";

fn find_enum(name: &str) -> Option<ItemEnum> {
    let mut items = SOURCES.iter().flat_map(|source| syn::parse_file(source).expect("valid Rust").items);
    items.find_map(
        |item| if let Item::Enum(item) = item { (item.ident == name).then_some(item) } else { None },
    )
}

fn doc_comment(attributes: &[Attribute]) -> String {
    let lines = attributes.iter().filter_map(|attribute| {
        let Expr::Lit(ExprLit { lit: Lit::Str(line), .. }) = &attribute.meta.require_name_value().ok()?.value
        else {
            return None;
        };
        Some(line.value())
    });
    lines.collect::<String>().trim().to_owned()
}

fn kebab_case(name: &impl ToString) -> String {
    let mut kebab = String::new();
    for character in name.to_string().chars() {
        if character.is_uppercase() && !kebab.is_empty() {
            kebab.push('-');
        }
        kebab.push(character.to_ascii_lowercase());
    }
    kebab
}

fn field_name(field: &Field) -> String {
    field.ident.as_ref().expect("a named field").to_string()
}

fn type_name(field: &Field) -> String {
    let Type::Path(path) = &field.ty else { panic!("{} has an unusual type", field_name(field)) };
    path.path.segments[0].ident.to_string()
}

fn is_optional(field: &Field) -> bool {
    let mut options = field.attrs.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    type_name(field) == "Option" || options.any(|list| list.tokens.to_string().starts_with("default"))
}

#[test]
fn scenario_step_reference_is_up_to_date() {
    let mut page = INTRODUCTION.to_owned();
    let mut enum_fields = std::collections::BTreeMap::new();
    for action in find_enum("Action").expect("the simulator has actions").variants {
        let mut names = Vec::new();
        for field in &action.fields {
            let name = field_name(field);
            names.push(if is_optional(field) { format!("[`{name}`]") } else { format!("`{name}`") });
            enum_fields.insert(type_name(field), name);
        }
        let effect = doc_comment(&action.attrs);
        writeln!(page, "| `{}` | {} | {effect} |", kebab_case(&action.ident), names.join(", ")).unwrap();
    }
    for (type_name, field) in enum_fields {
        let Some(values) = find_enum(&type_name) else { continue };
        writeln!(page, "\n## Values of `{field}`\n").unwrap();
        for value in values.variants {
            writeln!(page, "- `{}`: {}", kebab_case(&value.ident), doc_comment(&value.attrs)).unwrap();
        }
    }
    expect_test::expect_file!["../../../docs/reference/scenario-steps.md"].assert_eq(&page);
}
